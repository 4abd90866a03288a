/* Code shared by the MPI-based benchmark programs. */
#ifndef PEERS_MPI_PEER_H
#define PEERS_MPI_PEER_H

#include "protocol.h"
#include <limits.h>
#include <mpi.h>

#if defined(OPEN_MPI)
#include <mpi-ext.h>
#define MPI_LIBRARY "openmpi"
#elif defined(MPICH_VERSION)
#define MPI_LIBRARY "mpich"
#else
#define MPI_LIBRARY "mpi"
#endif

static void mpi_barrier(struct peer *p) {
  (void)p;
  MPI_Barrier(MPI_COMM_WORLD);
}

/* A send may return while MPI still holds its data. A probe that finds nothing runs the progress engine,
   and no message has this tag. */
static void mpi_progress(struct peer *p) {
  (void)p;
  int found;
  MPI_Iprobe(MPI_ANY_SOURCE, LISTENER_TAG, MPI_COMM_WORLD, &found, MPI_STATUS_IGNORE);
}

static void mpi_combine(struct peer *p, double *v, int n, enum combine how) {
  (void)p;
  MPI_Allreduce(MPI_IN_PLACE, v, n, MPI_DOUBLE, how == COMBINE_MAX ? MPI_MAX : MPI_SUM, MPI_COMM_WORLD);
}

static void on_timeout(int signal) {
  (void)signal;
  _exit(0);
}

/*
 * Finalizes MPI with a 1-second timeout. MPICH over TCP sometimes hangs in MPI_Finalize, with one
 * rank waiting for others that have stopped polling. All results are printed by then.
 */
static void mpi_finish(void) {
  fflush(NULL);
  signal(SIGALRM, on_timeout);
  alarm(1);
  MPI_Finalize();
}

/* Returns the implementation's name and version. It may be called before MPI_Init. */
static const char *mpi_version(void) {
  static char text[MPI_MAX_LIBRARY_VERSION_STRING];
  int n;
  MPI_Get_library_version(text, &n);
  text[strcspn(text, ",\n")] = 0;
#if MPIX_CUDA_AWARE_SUPPORT
  strcat(text, ", CUDA-aware");
#endif
  return text;
}

/* Returns the rank that the launcher has assigned to this process, or -1. */
static int launcher_rank(void) {
  static const char *const variables[] = {"OMPI_COMM_WORLD_RANK", "PMI_RANK", "PMIX_RANK", NULL};
  for (int i = 0; variables[i]; i++)
    if (getenv(variables[i])) return atoi(getenv(variables[i]));
  return -1;
}

/* Initializes MPI. The default error handler aborts all ranks on any error. */
static void mpi_start(struct peer *p, int *argc, char ***argv) {
  bind_rank(launcher_rank());
  MPI_Init(argc, argv);
  die_with_parent();
  MPI_Comm_rank(MPI_COMM_WORLD, &p->rank);
  MPI_Comm_size(MPI_COMM_WORLD, &p->size);
  p->version = mpi_version();
  p->barrier = mpi_barrier;
  p->progress = mpi_progress;
  p->combine = mpi_combine;
}

/* Fails unless MPI accepts device addresses. Call it after mpi_start. */
static inline void require_cuda_aware(void) {
#if MPIX_CUDA_AWARE_SUPPORT
  if (MPIX_Query_cuda_support()) return;
#endif
  fail("this MPI is not CUDA-aware", "build Open MPI --with-cuda, or set OMPI_MCA_opal_cuda_support=true");
}

#endif
