#!/usr/bin/env bash
# Installs missing tools for the multi-host tests. Requires root on Debian or Ubuntu.
# The argument "accounting" adds Slurm's accounting database.
set -euo pipefail
tools=(ip nft mpirun slurmctld slurmd sbatch munged)
packages=(iproute2 nftables openmpi-bin slurmctld slurmd slurm-client munge)
if [ "${1-}" = accounting ]; then
  tools+=(slurmdbd mariadbd mariadb)
  packages+=(slurmdbd mariadb-server-core mariadb-client-core)
fi
for tool in "${tools[@]}"; do
  if ! command -v "$tool" >/dev/null && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get -o Acquire::Retries=3 update -qq
    apt-get -o Acquire::Retries=3 install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
  fi
done
