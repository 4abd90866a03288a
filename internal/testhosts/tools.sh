#!/usr/bin/env bash
# Installs missing tools for the multi-host tests. Requires root on Debian or Ubuntu.
set -euo pipefail
for tool in ip nft mpirun slurmctld slurmd sbatch munged; do
  if ! command -v "$tool" >/dev/null && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get -o Acquire::Retries=3 update -qq
    apt-get -o Acquire::Retries=3 install -y -qq --no-install-recommends \
      iproute2 nftables openmpi-bin slurmctld slurmd slurm-client munge >/dev/null
  fi
done
