// Package costmodel checks the tuner's predictions against collectives that run in virtual time, and its choices
// against a model of the network. It contains only tests. The flag -ranks extends the former to larger jobs, such as
// 16384 ranks.
package costmodel
