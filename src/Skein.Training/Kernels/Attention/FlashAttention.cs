using Skein.Training.Kernels.Cuda;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Attention;

/// <summary>
/// Causal attention in half precision with LibTorch's GPU kernels, which take the examples' lengths, a window and grouped key heads
/// themselves (Dao 2023, "FlashAttention-2"). Nothing is padded, masked or repeated for them.
/// </summary>
internal static class FlashAttention
{
    private const int MaxHeadWidth = 256, NoWindow = -1;

    // LibTorch may prefer cuDNN, which is faster on Hopper but takes up to half a second to plan each new shape. Lengths that vary from
    // batch to batch are seldom multiples of this.
    private const int RegularLength = 128;

    public static bool Suits(Tensor queries, Tensor keys, Tensor values)
    {
        if (!FusedOperator.AcceptsGpu(queries) || queries.dtype is not (ScalarType.BFloat16 or ScalarType.Float16)) return false;
        if (keys.dtype != queries.dtype || values.dtype != queries.dtype) return false;
        long width = queries.size(3);
        if (width % 8 != 0 || width > MaxHeadWidth || GpuCard.Find(queries.device_index) is { HasBFloat16: false }) return false;
        return KernelCheck.Passes(queries, new Variant(queries.dtype, (int)width, HasGroups: keys.size(2) < queries.size(2)));
    }

    /// <inheritdoc cref="AttentionOperator.ApplyCausal"/>
    public static Tensor Apply(Tensor queries, Tensor keys, Tensor values, int? window, PackedExamples? packed)
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable? noAutocast = Autocast.Current?.Suspend();
        long[] shape = queries.shape;
        long longest = packed?.Longest ?? shape[1];
        // The kernel counts the earlier tokens only.
        int earlier = window < longest ? window.Value - 1 : NoWindow;
        Tensor mixed;
        if (packed is not null)
        {
            mixed = Call(
                "attend_packed", queries.flatten(0, 1), keys.flatten(0, 1), values.flatten(0, 1), packed.Bounds, (int)longest, earlier);
        }
        else if (earlier == NoWindow && longest % RegularLength == 0)
        {
            bool hasGroups = keys.size(2) < shape[2];
            mixed = Call("attend", queries.transpose(1, 2), keys.transpose(1, 2), values.transpose(1, 2), hasGroups).transpose(1, 2);
        }
        else
        {
            mixed = Call("attend_in_window", queries, keys, values, (int)longest, earlier);
        }

        return mixed.reshape(shape[0], shape[1], shape[2] * shape[3]).MoveToOuterDisposeScope();
    }

    private static Tensor Call(string function, params ReadOnlySpan<object> arguments) =>
        (Tensor)ScriptedOperators.CallWithGradients(function, arguments);

    private readonly record struct Variant(ScalarType Type, int HeadWidth, bool HasGroups) : IKernelTrial
    {
        private const int Heads = 4, Window = 23;

        public string Name => "attention";

        public Tensor[] CreateInputs(TrialValues values)
        {
            long[] ofKeys = [1, RegularLength, HasGroups ? Heads / 2 : Heads, HeadWidth];
            Tensor queries = values.DrawTrained(Type, 1, RegularLength, Heads, HeadWidth);
            return [queries, values.DrawTrained(Type, ofKeys), values.DrawTrained(Type, ofKeys)];
        }

        public Tensor[] RunKernel(Tensor[] inputs)
        {
            PackedExamples packed = Pack(inputs[0].device);
            return [Attend(null, null), Attend(Window, null), Attend(null, packed), Attend(Window, packed)];

            Tensor Attend(int? window, PackedExamples? examples) => Apply(inputs[0], inputs[1], inputs[2], window, examples);
        }

        public Tensor[] RunReference(Tensor[] inputs)
        {
            PackedExamples packed = Pack(CPU);
            using var window = new SlidingWindow(Window);
            return [Attend(null, null), Attend(window, null), Attend(null, packed), Attend(window, packed)];

            Tensor Attend(SlidingWindow? limit, PackedExamples? examples) =>
                new AttentionOperator(limit, Dropout: 0, IsTraining: false).ApplyComposed(inputs[0], inputs[1], inputs[2], examples);
        }

        private static PackedExamples Pack(Device device) => new([0, 70, 71, 90], [1, RegularLength], device);
    }
}
