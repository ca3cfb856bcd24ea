using System.Collections.Concurrent;
using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cuda;

/// <summary>The kernels of a <see cref="CudaSource"/>, compiled and loaded on one GPU. Thread-safe.</summary>
internal sealed unsafe class CudaProgram
{
    /// <summary>The number of elements that a thread loads at once. Rows must be multiples of it.</summary>
    public const int Vector = 8;

    private const int Alignment = 16;

    private static readonly ConcurrentDictionary<(CudaSource Source, int Device), CudaProgram> Loaded = new();

    private readonly ConcurrentDictionary<string, nint> kernels = new();
    private readonly int halfTypes;
    private readonly nint module;

    private CudaProgram(CudaSource source, int device)
    {
        halfTypes = source.HalfTypes;
        Driver = CudaDriver.Of(device);
        module = Driver.Load(source.Compile(Nvrtc.OfLibTorch, Driver.Capability));
    }

    public CudaDriver Driver { get; }

    /// <summary>Returns whether kernels can read and write elements of a type.</summary>
    public static bool Supports(ScalarType type) => type is ScalarType.Float32 or ScalarType.BFloat16;

    /// <summary>Returns a file's kernels for a GPU and for the types of the file's <c>Values</c>, in their order.</summary>
    public static CudaProgram Load(string file, int device, params ReadOnlySpan<ScalarType> types)
    {
        int halfTypes = 0;
        for (int i = 0; i < types.Length; i++) halfTypes |= (types[i] == ScalarType.BFloat16 ? 1 : 0) << i;
        return Loaded.GetOrAdd((new CudaSource(file, halfTypes), device), static key => new CudaProgram(key.Source, key.Device));
    }

    /// <summary>Returns a tensor as a kernel needs it, contiguous and aligned to 16 bytes: a view of it if possible, else a copy.</summary>
    public static Tensor Align(Tensor tensor)
    {
        Tensor dense = tensor.contiguous();
        return BorrowedTensor.Address(dense) % Alignment == 0 ? dense : dense.clone();
    }

    public static long CountBlocks(long items, long itemsPerBlock) => (items + itemsPerBlock - 1) / itemsPerBlock;

    /// <summary>Enqueues a kernel. The arguments must have the order and the types of its parameters.</summary>
    public void Launch(string name, long blocks, int threads, params ReadOnlySpan<KernelArgument> arguments)
    {
        nint kernel = kernels.GetOrAdd(name, static (name, self) => self.Driver.FindKernel(self.module, $"{name}_{self.halfTypes}"), this);
        void** addresses = stackalloc void*[arguments.Length];
        fixed (KernelArgument* values = arguments)
        {
            for (int i = 0; i < arguments.Length; i++) addresses[i] = KernelArgument.Locate(values + i);
            Driver.Launch(kernel, blocks, threads, addresses);
        }
    }
}
