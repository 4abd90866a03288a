// Package remote runs the ranks of "ringo run" on other hosts (docs/adr/commands.md).
//
// [Connect] opens one ssh connection to each host, copies this executable through it and runs the copy as
// an agent. The agent starts and signals processes when the launcher tells it to, and decides nothing:
//
//	launcher                                       each remote host
//	ranks.Supervisor -- Host -- ssh ====== sshd -- sh -- agent -- ranks.Local -- ranks
//
// When its standard input ends or falls silent, the agent kills its ranks and exits. The shell then
// removes the copies.
package remote
