"""The part of the test plug-in that calls jaxlib. plugin.c embeds this file.

A buffer crosses to C as (array, address, shape), where the shape is (PJRT_Buffer_Type, size in
bytes, dimensions as packed int64). The array is complete by then, and its address never changes.
"""

import functools
import gc
import os
import re
import struct
import threading

# NumPy would start a pool of threads that nothing here uses.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

import jax
import numpy as np
from jaxlib import _jax, xla_client

jax.config.update("jax_enable_x64", True)

# Otherwise every array records the Python stack, and full collections scan all that jax imported.
_jax.set_tracebacks_enabled(False)
gc.freeze()

# Indexed by PJRT_Buffer_Type, which starts with INVALID.
DTYPES = [np.dtype(name) for name in "V ? i1 i2 i4 i8 u1 u2 u4 u8 f2 f4 f8 bfloat16 c8 c16".split()]

# All PJRT clients share this one. It runs a program on the calling thread without the GIL, helped
# by a pool with one thread for each CPU in the affinity mask.
client = xla_client.make_cpu_client(asynchronous=False, num_devices=1)
devices = client.local_devices()
sharding = jax.sharding.SingleDeviceSharding(devices[0])


def shape_of(array):
    return DTYPES.index(array.dtype), array.nbytes, struct.pack(f"{array.ndim}q", *array.shape)


@functools.lru_cache(maxsize=1024)
def describe(element_type, packed_dims):
    """Returns the abstract value and the shape of a buffer."""
    if not 0 < element_type < len(DTYPES):
        raise NotImplementedError(f"the test plug-in does not support element type {element_type}")
    dims = tuple(memoryview(packed_dims).cast("q"))
    aval = jax.core.ShapedArray(dims, DTYPES[element_type])
    return aval, (element_type, aval.size * aval.dtype.itemsize, packed_dims)


def from_host(element_type, packed_dims, address, copy):
    """Returns a buffer that is a copy or a view of the memory at address."""
    aval, shape = describe(element_type, packed_dims)
    size = shape[1]
    host = np.ndarray(aval.shape, aval.dtype, memory_at(address, size))

    array = _jax.batched_device_put(aval, sharding, [host], devices, True, copy)
    array.block_until_ready()

    # jaxlib decides for itself whether to copy.
    array_address = array.unsafe_buffer_pointer()
    copied = array_address != address
    if size > 0 and copied != copy:
        raise ValueError(f"cannot {'copy' if copy else 'share'} the {size} bytes at {address:#x}")
    return array, array_address, shape


compile_lock = threading.Lock()


@functools.lru_cache(maxsize=256)
def compile_program(code, serialized_options):
    options = xla_client.CompileOptions.ParseFromString(serialized_options)
    wanted_devices = options.num_replicas * options.num_partitions
    if wanted_devices != 1:
        raise NotImplementedError(f"the program needs {wanted_devices} devices, but the test plug-in has 1")
    options.compile_portable_executable = False

    return client.compile_and_load(code, xla_client.DeviceList(tuple(devices)), options)


class Executable:
    def __init__(self, code, serialized_options):
        # The ranks of a test often compile the same program at the same time, under different names.
        unnamed = re.sub(rb"^module @\S+", b"module", code)
        with compile_lock:
            self.loaded = compile_program(unnamed, serialized_options)
        self.num_outputs = len(self.loaded.get_output_layouts())

        # Both are set by the first execution.
        self.output_shapes = None
        self.output_handlers = None

    def execute(self, arrays):
        """Runs the program to completion and returns its output buffers."""
        results = self.loaded.execute_sharded(arrays)
        if self.output_handlers is None:
            outputs = [shards[0] for shards in results.disassemble_into_single_device_arrays()]
            self.remember(outputs)
        else:
            outputs = results.consume_with_handlers(self.output_handlers)

        _jax.batched_block_until_ready(outputs)
        return [(array, array.unsafe_buffer_pointer(), shape) for array, shape in zip(outputs, self.output_shapes)]

    def remember(self, outputs):
        """Keeps the types of the outputs, which jaxlib would derive again in every execution."""
        self.output_shapes = [shape_of(array) for array in outputs]

        # This comes last, because another thread that sees the handlers also uses the shapes.
        self.output_handlers = [_jax.array_result_handler(array.aval, sharding, committed=True, _skip_checks=True) for array in outputs]
