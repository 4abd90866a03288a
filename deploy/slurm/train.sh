#!/usr/bin/env bash
# Runs a program with a standalone store and restarts each failed rank up to three times. The store
# runs on the batch host, and ringo must be in PATH there. STORE_LISTEN sets its [HOST]:PORT.
#
#   sbatch -N 4 --ntasks-per-node 4 deploy/slurm/train.sh ./train
#
#SBATCH --no-kill
set -euo pipefail
RINGO_TOKEN=$(head -c 32 /dev/urandom | base64)
export RINGO_TOKEN

exec 3< <(exec ringo store --listen "${STORE_LISTEN:-:0}")
store=$!
trap 'kill $store' EXIT
read -r setting <&3 # RINGO_STORE=ringo://HOST:PORT
export "${setting?}"

# The traps keep the shell alive while the program handles a signal, for example by saving a checkpoint.
srun --no-kill --kill-on-bad-exit=0 --wait=0 \
  bash -c 'trap : USR1; trap exit TERM; for attempt in 1 2 3 4; do "$@" && break; done' rank "$@"
