// Package ulimit tests jobs with a rank that runs out of file descriptors after Join.
package ulimit
