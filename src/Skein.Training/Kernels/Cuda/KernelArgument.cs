using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cuda;

/// <summary>An argument of a kernel: a tensor's address or null, an integer of 32 or 64 bits, a float, or a structure.</summary>
internal readonly unsafe struct KernelArgument
{
    // The driver reads as many of the lowest bytes as the parameter has.
    private readonly long bits;
    private readonly bool isStructure;

    private KernelArgument(long bits, bool isStructure = false)
    {
        this.bits = bits;
        this.isStructure = isStructure;
    }

    public static implicit operator KernelArgument(Tensor? tensor) => new(tensor is null ? 0 : BorrowedTensor.Address(tensor));

    public static implicit operator KernelArgument(long value) => new(value);

    public static implicit operator KernelArgument(int value) => new(value);

    public static implicit operator KernelArgument(bool value) => new(value ? 1 : 0);

    public static implicit operator KernelArgument(float value) => new(BitConverter.SingleToInt32Bits(value));

    /// <summary>Passes the structure at an address by value. The launch copies it.</summary>
    public static KernelArgument CopyFrom(void* structure) => new((long)structure, isStructure: true);

    /// <summary>Returns the address of the bytes that the kernel gets.</summary>
    public static void* Locate(KernelArgument* argument) => argument->isStructure ? (void*)argument->bits : &argument->bits;
}
