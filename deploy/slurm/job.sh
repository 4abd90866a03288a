#!/bin/sh
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=2
srun ./train
