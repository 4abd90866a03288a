// Package hostmem asks the operating system about available memory and caches, and requests huge pages.
package hostmem
