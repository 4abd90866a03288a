// Package costmodel checks the tuner's predictions against collectives that run in virtual time. It contains only
// tests. The flag -ranks extends them to larger jobs, such as 16384 ranks.
package costmodel
