#!/usr/bin/env bash
# Tests "arbench vs" on GPUs with the real Open MPI, and with the fake NCCL and CUDA support in
# testdata. Run it as "cuda/test.sh peers", which provides arbench and the fake CUDA driver.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap '[ $? = 0 ] || cat "$work/out" || true; rm -rf "$work"' EXIT
export LD_LIBRARY_PATH=$LD_LIBRARY_PATH:$work RINGO_TEST_CUDA_LEDGER=

mpicc.openmpi -shared -fPIC -o "$work/libnccl.so.2" testdata/fake.c -ldl
make -s build BIN="$work" PROGRAMS= SYSTEM_MPI=openmpi OPT="-Werror -Itestdata" LDLIBS="-Wl,--no-as-needed $work/libnccl.so.2"
versus() { arbench vs --peers "$work" --sizes 40004 --rounds 1 --limit 2m "$@" >"$work/out" 2>&1; }

# A host is a UTS namespace, which needs root. Open MPI starts it in place of ssh.
layout=(-np 3) last_host=$(hostname)
if unshare --uts true 2>/dev/null; then
  layout=(-np 4 --hosts "127.0.0.1,node2") last_host=node2
  cat >"$work/agent" <<'END'
#!/bin/sh
host=$1
shift
exec env -i PATH="$PATH" HOME="$HOME" unshare --uts sh -c "hostname $host; $*"
END
  chmod +x "$work/agent"
  export OMPI_MCA_plm_rsh_agent=$work/agent OMPI_MCA_if_base_do_not_resolve=1
fi
export OMPI_MCA_pml=ob1 OMPI_MCA_btl=self,tcp OMPI_MCA_btl_tcp_if_include=lo OMPI_MCA_mpi_yield_when_idle=1

echo "== the reference experiment with ${layout[*]}"
versus --preset reference "${layout[@]}" --csv "$work/csv"
for config in ringo,{un,}registered nccl,{default,registered} openmpi,staged cuda-openmpi,default baidu,{original,in-place}; do
  grep -q ",$config,allreduce,40004,unchanged,10," "$work/csv"
done
grep -m1 "rank 2: GPU .* of $last_host" "$work/out"

echo "== a peer on other GPUs is refused"
mv "$work"/nccl.openmpi "$work/program"
printf '#!/bin/sh\nOMPI_COMM_WORLD_LOCAL_RANK=$((OMPI_COMM_WORLD_LOCAL_RANK + 2)) exec %s "$@"\n' "$work/program" >"$work/nccl.openmpi"
chmod +x "$work/nccl.openmpi"
versus nccl --memory registered || true
grep "^arbench: .*not comparable with Ringo" "$work/out"
