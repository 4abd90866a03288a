// Package training measures the GoMLX example charlm on emulated hosts. Run it with "make study NAME=charlm".
package training
