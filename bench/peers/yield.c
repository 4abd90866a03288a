/*
 * An LD_PRELOAD shim for MPICH on oversubscribed CPUs.
 *
 * MPICH 4.0 busy-polls and has no setting to make it yield, so every hop costs a scheduler tick
 * (milliseconds), which would make a comparison meaningless. This shim wraps the UCX progress
 * function that MPICH calls and yields whenever it makes no progress.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sched.h>
#include <stdlib.h>

typedef unsigned (*progress_function)(void *worker);

unsigned ucp_worker_progress(void *worker) {
  static progress_function next;
  if (!next && !(next = (progress_function)dlsym(RTLD_NEXT, "ucp_worker_progress"))) abort();
  unsigned done = next(worker);
  if (!done) sched_yield();
  return done;
}
