#!/usr/bin/env bash
# Runs a program with a standalone store and a spare, which takes the place of a rank that fails. The
# program of a failed task is restarted up to three times, and then becomes a spare itself. For 16 ranks:
#
#   sbatch --ntasks 17 deploy/slurm/train.sh ./train
#
# RINGO_SPARES sets the number of tasks that are spares. The store runs on the batch host, and ringo
# must be in PATH there. STORE_LISTEN sets its [HOST]:PORT. All nodes must share the working directory.
#
#SBATCH --no-kill
set -euo pipefail
export RINGO_SPARES=${RINGO_SPARES:-1}
RINGO_TOKEN=$(head -c 32 /dev/urandom | base64)
export RINGO_TOKEN

reports=$(mktemp -d "$PWD/.ringo-$SLURM_JOB_ID-XXXXXX")
exec 3< <(exec ringo store --listen "${STORE_LISTEN:-:0}")
store=$!
trap 'rm -rf "$reports"; kill $store || true' EXIT
read -r setting <&3 # RINGO_STORE=ringo://HOST:PORT
export "${setting?}"

# run_task DIRECTORY PROGRAM [ARGUMENT...] runs and restarts the program of one task. If the program
# succeeds, the last line of its RINGO_NOTIFY_FILE goes to a file named *.succeeded in the directory.
run_task() {
  local directory=$1 report=$1/$SLURM_PROCID status=0 stopping='' attempt result part
  shift

  # The traps keep the shell alive while the program handles a signal, for example by saving a checkpoint.
  trap : USR1
  trap stopping=1 TERM

  # If this shell is killed, its program must not remain a member, since nobody would record its status.
  if setpriv --pdeathsig KILL true 2>/dev/null; then
    set -- setpriv --pdeathsig KILL -- "$@"
  fi

  for attempt in 1 2 3 4; do
    export RINGO_NOTIFY_FILE=$report.$attempt
    if ! : >"$RINGO_NOTIFY_FILE"; then
      echo "submit the job from a directory that all nodes share" >&2
      return 1
    fi

    "$@"
    result=$?
    part=$(tail -n 1 "$RINGO_NOTIFY_FILE")
    if [[ $part == finished ]]; then
      break # the job did not use this process, so the status of its predecessor stands
    fi

    status=$result
    if ((status == 0)); then
      echo "$part" >"$report.succeeded"
      break
    fi
    if [[ $stopping ]] || ((status == 75)); then # ddp.StatusStopped
      break
    fi

    if [[ $part == refused ]]; then
      break # the running job would refuse the next process too
    fi

    # The job cannot start again once a task has ended, so another Join would only time out as well.
    if [[ -z $part ]] && compgen -G "$directory/*.ended" >/dev/null; then
      break
    fi
  done

  : >"$report.ended"
  return $status
}

# last_group_succeeded reports whether all members of one group have exited with status 0. The lines that
# it counts have the form "member ID GENERATION SIZE".
last_group_succeeded() {
  find "$reports" -name '*.succeeded' -exec cat {} + |
    awk '$1 == "member" && ++count[$2] == $4 { found = 1 } END { exit !found }'
}

# srun fails if any task does, even if a spare has taken its place.
status=0
srun --no-kill --kill-on-bad-exit=0 --wait=0 bash -c "$(declare -f run_task)"'; run_task "$@"' task "$reports" "$@" || status=$?
last_group_succeeded || exit $status
