// Package remote runs the ranks of "ringo run" on other hosts.
//
// [Connect] opens one ssh connection to each host, copies this executable through it and runs the copy as
// an agent. The agent starts and signals processes when the launcher tells it to, and decides nothing:
//
//	launcher                                       each remote host
//	ranks.Supervisor -- Host -- ssh ====== sshd -- sh -- agent -- ranks.Local -- ranks
//
// When its standard input ends or falls silent, the agent kills its ranks and exits. The shell then
// removes the copies.
//
// The connection uses the system's ssh, because a library would ignore most of ~/.ssh/config. All ranks of a
// host share it, because a connection for each would exceed the limits of sshd. The agent listens on no port.
// The program's arguments and the job's token travel in messages to the agent, so nothing needs quoting.
package remote
