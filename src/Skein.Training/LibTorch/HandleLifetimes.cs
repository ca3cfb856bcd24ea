using System.Reflection;
using System.Reflection.Metadata;
using System.Reflection.Metadata.Ecma335;
using System.Runtime.CompilerServices;
using Skein.Training.LibTorch.Platforms;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>Keeps TorchSharp's objects alive while LibTorch uses their native handles, on every thread of the process.</summary>
/// <remarks>
/// <para>
/// TorchSharp 0.107 passes raw handles to native code, without <see cref="GC.KeepAlive"/>. In optimized code a scalar, tensor or generator
/// is unreachable as soon as its handle has been read, so a collection on any thread lets its finalizer free it during the call.
/// Scalars are always at risk, even the hidden <c>alpha</c> of <c>a + b</c>. Tensors and generators are at risk when no dispose scope or
/// variable holds them. The thread that starts the collection may be a data loader's or a web host's.
/// </para>
/// <para>
/// Unoptimized code keeps every argument and local alive until the method returns. So TorchSharp's methods are marked
/// <see cref="MethodImplOptions.NoOptimization"/> in the loaded image, before they are compiled. They are thin wrappers, and the arithmetic
/// is LibTorch's. Deferring the native free instead would have to guess how long an operator runs, and would hold tensors' memory for that
/// long. The file on disk is not changed. docs/own-model/loops.md lists the cases that stay unprotected.
/// </para>
/// </remarks>
internal static unsafe class HandleLifetimes
{
    // A row of the MethodDef table begins with the body's address, then the flags (ECMA-335, II.22.26).
    private const int FlagsOffset = 4;

    // The compiler starts a section with the import table and the runtime's header, then all methods' bodies, then the metadata.
    private const int StartOfBodies = 0x2050;

    private static string? problem;
    private static bool keepsNormOrders;

    /// <summary>Changes the loaded TorchSharp assembly. It runs in a module initializer, so <see cref="Require"/> reports errors.</summary>
    internal static void Extend()
    {
        try
        {
            // By name: the runtime decides when it loads a type whether its methods may be inlined into optimized callers.
            Assembly torchSharp = Assembly.Load("TorchSharp");
            TorchSharpInternals.CheckVersion(torchSharp.GetName());
            if (!torchSharp.TryGetRawMetadata(out byte* metadata, out int length)) return;
            (int first, int last) = DisableOptimization(new MetadataReader(metadata, length));
            // In another layout, such as a precompiled one, the bytes before the metadata may not belong to the assembly.
            if (first <= StartOfBodies) keepsNormOrders = KeepNormOrders(metadata - (last - first), last - first);
        }
        catch (Exception error) when (error is IOException or NotSupportedException)
        {
            problem = error.Message;
        }
    }

    /// <exception cref="NotSupportedException">TorchSharp has another version, or the system refused to change it.</exception>
    internal static void Require()
    {
        if (problem is not null) throw new NotSupportedException(problem);
    }

    /// <exception cref="NotSupportedException">Some methods are unchanged.</exception>
    internal static void Probe()
    {
        Require();
        MethodImplAttributes flags = typeof(torch.Tensor).GetMethod(nameof(torch.Tensor.matmul))!.MethodImplementationFlags;
        if (flags.HasFlag(MethodImplAttributes.NoOptimization) && keepsNormOrders) return;
        throw new NotSupportedException("TorchSharp.dll was precompiled or rebuilt: use the file from its package");
    }

    [MethodImpl(MethodImplOptions.NoInlining)]
    private static bool KeepNormOrders(byte* code, int length) =>
        KeepNormOrder(code, length, typeof(torch.linalg).GetMethod(nameof(torch.linalg.vector_norm), NormParameters))
        && KeepNormOrder(code, length, typeof(torch.linalg).GetMethod(nameof(torch.linalg.matrix_norm), NormParameters));

    private static Type[] NormParameters => [typeof(torch.Tensor), typeof(double), typeof(long[]), typeof(bool)];

    /// <returns>The relative addresses of the first and the last method body.</returns>
    private static (int First, int Last) DisableOptimization(MetadataReader reader)
    {
        const MethodImplAttributes cleared = MethodImplAttributes.AggressiveInlining | MethodImplAttributes.AggressiveOptimization;
        const MethodImplAttributes set = MethodImplAttributes.NoInlining | MethodImplAttributes.NoOptimization;
        byte* table = reader.MetadataPointer + reader.GetTableMetadataOffset(TableIndex.MethodDef);
        int size = reader.GetTableRowSize(TableIndex.MethodDef);
        byte[] rows = new ReadOnlySpan<byte>(table, size * reader.GetTableRowCount(TableIndex.MethodDef)).ToArray();
        int first = int.MaxValue, last = 0;
        for (int row = 0; row < rows.Length; row += size)
        {
            int body = Unsafe.ReadUnaligned<int>(ref rows[row]);
            if (body == 0) continue;
            (first, last) = (Math.Min(first, body), Math.Max(last, body));
            ref byte flags = ref rows[row + FlagsOffset];
            Unsafe.WriteUnaligned(ref flags, (ushort)(((MethodImplAttributes)Unsafe.ReadUnaligned<ushort>(ref flags) & ~cleared) | set));
        }

        NativePlatform.Current.Overwrite(table, rows);
        return (first, last);
    }

    /// <summary>
    /// The two norms evaluate <c>ord.ToScalar().Handle</c>, so no argument or local holds the scalar. <c>dup; pop</c> makes the compiler
    /// store it in one. The two bytes come from shortening <c>result != IntPtr.Zero</c> later in the method.
    /// </summary>
    private static bool KeepNormOrder(byte* code, int length, MethodInfo? norm)
    {
        const byte nop = 0x00, dup = 0x25, pop = 0x26, call = 0x28, brtrue = 0x2d, bne = 0x33, ldsfld = 0x7e;
        if (norm?.GetMethodBody()?.GetILAsByteArray() is not { } il) return false;
        int toScalar = typeof(ScalarExtensionMethods).GetMethod(nameof(ScalarExtensionMethods.ToScalar), [typeof(double)])!.MetadataToken;
        int made = il.AsSpan().IndexOf([call, .. BitConverter.GetBytes(toScalar)]) + 5;
        int zero = il.AsSpan().LastIndexOf([dup, ldsfld]) + 1;
        int body = new ReadOnlySpan<byte>(code, length).IndexOf(il);
        // Another build of TorchSharp is left as it is.
        if (made < 5 || zero < made || zero + 5 >= il.Length || il[zero + 5] != bne || body < 0) return false;
        NativePlatform.Current.Overwrite(
            code + body, [.. il[..made], dup, pop, .. il[made..zero], nop, nop, nop, brtrue, .. il[(zero + 6)..]]);
        return true;
    }
}
