using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// Replaces <c>aten::scaled_dot_product_attention</c> on the CPU. While oneDNN multiplies, a training pass over a short sequence becomes a
/// few batched products, because oneDNN is slow at flash attention's thousands of tiny ones. With MKL that would gain nothing, so every
/// other call gets the operator that LibTorch chooses.
/// </summary>
internal static unsafe class AttentionKernel
{
    // The value of at::SDPBackend::flash_attention.
    private const ulong Flash = 1;

    // An optional argument is this, or the address of its value.
    private const ulong None = 0;

    /// <summary>The switch that tells whether oneDNN multiplies; null while the kernel is not registered.</summary>
    public static OneDnnMatmul.Switch? OneDnn { get; set; }

    public static bool IsRegistered => OneDnn is not null;

    /// <summary>Whether flash attention has been replaced in this process.</summary>
    public static bool HasRun { get; private set; }

    public static void Register(OperatorKernels kernels) => kernels.Add("scaled_dot_product_attention", &Run);

    [UnmanagedCallersOnly]
    private static void Run(ulong* stack, ulong inputs, ulong outputs)
    {
        using DisposeScope scope = NewDisposeScope();
        var call = new Call(stack);
        try
        {
            stack[0] = OperatorKernels.CreateHandle(Attend(call));
        }
        catch (Exception)
        {
            stack[0] = OperatorKernels.Fail(call.RepeatInBinding);
        }
    }

    private static Tensor Attend(Call call)
    {
        call.CheckTypes();
        call.MakeMaskAdditive();
        if (!call.SuitsFlash()) return call.RunMath();
        if (!ReplacesFlash(call)) return call.RunFlash();

        HasRun = true;
        using FusedOperator.Scope fused = FusedOperator.Enable();
        Tensor output = call.IsPlainCausal ? CausalAttention.Apply(call.Queries, call.Keys, call.Values) : call.RunMath();
        // The program's view may rely on flash attention's layout, which is that of the queries.
        Tensor laidOut = empty_like(call.Queries);
        return laidOut.stride().SequenceEqual(output.stride()) ? output : laidOut.copy_(output);
    }

    private static bool ReplacesFlash(Call call)
    {
        if (OneDnn is not { IsOn: true } || call.Queries.dtype != float32 || Autocast.IsOn) return false;
        bool isTrained = is_grad_enabled() && (call.Queries.requires_grad || call.Keys.requires_grad || call.Values.requires_grad);
        return isTrained && !call.HasTwoMasks && CausalAttention.IsShort(Math.Max(call.Queries.size(2), call.Keys.size(2)));
    }

    [DllImport("LibTorchSharp")]
    private static extern nint THSNN_scaled_dot_product_attention(
        nint queries, nint keys, nint values, nint mask, double dropout, byte isCausal);

    /// <summary>
    /// The arguments (Tensor query, key, value, Tensor? attn_mask, float dropout_p, bool is_causal, float? scale, bool enable_gqa). The
    /// optional ones are freed by the operator that gets them.
    /// </summary>
    private sealed class Call(ulong* stack)
    {
        private readonly ulong optionalMask = stack[3];
        private readonly ulong dropout = stack[4];
        private readonly ulong isCausal = (byte)stack[5];
        private readonly ulong optionalScale = stack[6];
        private readonly ulong hasGroups = (byte)stack[7];
        private readonly Tensor? mask = stack[3] == None ? null : OperatorKernels.Share(*(ulong*)stack[3]);

        public Tensor Queries { get; } = OperatorKernels.Own(stack[0]);

        public Tensor Keys { get; } = OperatorKernels.Own(stack[1]);

        public Tensor Values { get; } = OperatorKernels.Own(stack[2]);

        /// <summary>Whether a mask adds to the causal one, which only flash attention allows.</summary>
        public bool HasTwoMasks => isCausal != 0 && mask is not null;

        public bool IsPlainCausal => isCausal != 0 && mask is null && optionalScale == None && Queries.shape.SequenceEqual(Keys.shape);

        // The operators below would convert such tensors, where LibTorch's own kernel refuses them.
        public void CheckTypes()
        {
            ScalarType type = Queries.dtype;
            bool isMaskValid = mask is null || mask.dtype is ScalarType.Bool or ScalarType.Float32 || mask.dtype == type;
            if (Keys.dtype != type || Values.dtype != type || !isMaskValid) throw new NotSupportedException("the types do not match");
        }

        public void MakeMaskAdditive()
        {
            if (mask is not { dtype: ScalarType.Bool }) return;
            Tensor additive = full(mask.shape, float.NegativeInfinity, Queries.dtype, CPU).masked_fill_(mask, 0);
            ulong handle = OperatorKernels.CreateHandle(additive);
            OperatorKernels.Own(*(ulong*)optionalMask);
            *(ulong*)optionalMask = handle;
        }

        public bool SuitsFlash()
        {
            if (mask is not (null or { requires_grad: false, Dimensions: 2 or 4 }) || Queries.numel() == 0) return false;
            return Dispatch("aten::_fused_sdp_choice"u8, [None, dropout, isCausal, None, hasGroups]).First == Flash;
        }

        public Tensor RunFlash() =>
            OwnFirst(Dispatch("aten::_scaled_dot_product_flash_attention_for_cpu"u8, [dropout, isCausal, optionalMask, optionalScale]));

        public Tensor RunMath() => OwnFirst(
            Dispatch("aten::_scaled_dot_product_attention_math"u8, [optionalMask, dropout, isCausal, None, optionalScale, hasGroups]));

        public nint RepeatInBinding() => THSNN_scaled_dot_product_attention(
            Queries.Handle, Keys.Handle, Values.Handle, mask?.Handle ?? 0, BitConverter.UInt64BitsToDouble(dropout), (byte)isCausal);

        private static Tensor OwnFirst((ulong First, ulong Second) results)
        {
            OperatorKernels.Own(results.Second);
            return OperatorKernels.Own(results.First);
        }

        private (ulong First, ulong Second) Dispatch(ReadOnlySpan<byte> name, ReadOnlySpan<ulong> options)
        {
            Span<ulong> arguments = stackalloc ulong[3 + options.Length];
            arguments[0] = OperatorKernels.CreateHandle(Queries);
            arguments[1] = OperatorKernels.CreateHandle(Keys);
            arguments[2] = OperatorKernels.CreateHandle(Values);
            options.CopyTo(arguments[3..]);
            OperatorKernels.Dispatch(name, arguments);
            return (arguments[0], arguments[1]);
        }
    }
}
