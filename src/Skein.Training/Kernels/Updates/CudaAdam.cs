using System.Runtime.InteropServices;
using Skein.Training.Kernels.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Updates;

/// <summary>One step of Adam (Kingma and Ba 2015) or of AdamW (Loshchilov and Hutter 2019).</summary>
/// <param name="Number">The step's number, from 1.</param>
/// <param name="Rate">The learning rate.</param>
/// <param name="Decay">The weight decay.</param>
/// <param name="IsDecoupled">Whether the decay shrinks the weights as in AdamW, instead of adding to the gradient.</param>
/// <param name="Beta1">The decay of the gradients' mean.</param>
/// <param name="Beta2">The decay of their squares' mean.</param>
/// <param name="Epsilon">The term that is added to the denominator.</param>
internal readonly record struct AdamSettings(
    long Number, double Rate, double Decay, bool IsDecoupled, double Beta1, double Beta2, double Epsilon);

/// <summary>The contiguous float32 tensors of one parameter, and its optional bfloat16 copy.</summary>
internal readonly record struct AdamTensors(Tensor Weights, Tensor Gradients, Tensor Means, Tensor Squares, Tensor? Rounded);

/// <summary>
/// Launches <c>adam.cu</c>, which scales the gradients, updates the weights and rounds them in one pass. The CPU's version is
/// <c>ParameterUpdate</c>, and LibTorch's fused operator serves wherever no rounded copies exist.
/// </summary>
internal static unsafe class CudaAdam
{
    private const int Threads = 256, ElementsOfBlock = 4096, TensorsOfLaunch = 64;

    public static bool Suits(Tensor onDevice) => FusedOperator.AcceptsGpu(onDevice) && KernelCheck.Passes(onDevice, default(Trial));

    /// <summary>Updates parameters of one GPU in place. Like the CPU's version, it does not count as a write for autograd.</summary>
    /// <param name="step">The settings.</param>
    /// <param name="parameters">Parameters that have elements.</param>
    /// <param name="scale">A float32 factor of the gradients on the GPU, or null. If it is NaN or infinite, nothing changes.</param>
    public static void Apply(AdamSettings step, IReadOnlyList<AdamTensors> parameters, Tensor? scale)
    {
        var program = CudaProgram.Load("adam.cu", parameters[0].Weights.device_index);
        float penalty = step.IsDecoupled ? 0 : (float)step.Decay;
        float shrink = step.IsDecoupled ? (float)(1 - (step.Rate * step.Decay)) : 1;
        float stepSize = (float)(step.Rate / (1 - Math.Pow(step.Beta1, step.Number)));
        float correction = (float)(1 / Math.Sqrt(1 - Math.Pow(step.Beta2, step.Number)));
        Entry* table = stackalloc Entry[TensorsOfLaunch];
        for (int first = 0; first < parameters.Count; first += TensorsOfLaunch)
        {
            int count = Math.Min(TensorsOfLaunch, parameters.Count - first);
            long blocks = 0;
            for (int i = 0; i < count; i++)
            {
                table[i] = new Entry(parameters[first + i], blocks);
                blocks += CudaProgram.CountBlocks(parameters[first + i].Weights.numel(), ElementsOfBlock);
            }

            program.Launch(
                "adam", blocks, Threads, KernelArgument.CopyFrom(table), count, scale, penalty, shrink, stepSize, correction,
                (float)step.Beta1, (float)(1 - step.Beta1), (float)step.Beta2, (float)(1 - step.Beta2), (float)step.Epsilon);
        }
    }

    // The source's AdamTensor.
    [StructLayout(LayoutKind.Sequential)]
    private readonly struct Entry(AdamTensors tensors, long firstBlock)
    {
        private readonly nint weights = BorrowedTensor.Address(tensors.Weights);
        private readonly nint gradients = BorrowedTensor.Address(tensors.Gradients);
        private readonly nint means = BorrowedTensor.Address(tensors.Means);
        private readonly nint squares = BorrowedTensor.Address(tensors.Squares);
        private readonly nint rounded = tensors.Rounded is null ? 0 : BorrowedTensor.Address(tensors.Rounded);
        private readonly long count = tensors.Weights.numel();
        private readonly long firstBlock = firstBlock;
    }

    // A step of AdamW and one of Adam, for parameters of a few blocks and of less than one. Each has four inputs.
    private readonly record struct Trial : IKernelTrial
    {
        private const float Scale = 0.7f;

        private static AdamSettings[] Steps => [new(3, 0.1, 0.2, true, 0.9, 0.95, 1e-3), new(4, 0.2, 0.1, false, 0.8, 0.99, 1e-2)];

        public string Name => "AdamW";

        public Tensor[] CreateInputs(TrialValues values)
        {
            return [.. Draw((2 * ElementsOfBlock) + 5), .. Draw(3), .. Draw(ElementsOfBlock)];

            Tensor[] Draw(long count) =>
                [values.Draw(float32, count), values.Draw(float32, count), values.Draw(float32, count), values.Draw(float32, count).abs()];
        }

        public Tensor[] RunKernel(Tensor[] inputs)
        {
            AdamTensors[] parameters =
                [.. inputs.Chunk(4).Select(static of => new AdamTensors(of[0], of[1], of[2], of[3], empty_like(of[0], bfloat16)))];
            Tensor scale = full([], Scale, float32, inputs[0].device);
            foreach (AdamSettings step in Steps) Apply(step, parameters, scale);
            return [.. inputs, .. parameters.Select(static parameter => parameter.Rounded!)];
        }

        public Tensor[] RunReference(Tensor[] inputs)
        {
            foreach (Tensor[] of in inputs.Chunk(4))
            {
                foreach (AdamSettings step in Steps) Update(step, of[0], of[1].mul_(Scale), of[2], of[3]);
            }

            return [.. inputs, .. inputs.Chunk(4).Select(static of => of[0])];
        }

        private static void Update(AdamSettings step, Tensor weights, Tensor gradients, Tensor means, Tensor squares)
        {
            if (step.IsDecoupled) weights.mul_(1 - (step.Rate * step.Decay));
            else gradients = gradients + (weights * step.Decay);
            means.mul_(step.Beta1).add_(gradients * (1 - step.Beta1));
            squares.mul_(step.Beta2).add_(gradients.square() * (1 - step.Beta2));
            Tensor mean = means / (1 - Math.Pow(step.Beta1, step.Number));
            Tensor square = squares / (1 - Math.Pow(step.Beta2, step.Number));
            weights.sub_(mean * step.Rate / (square.sqrt() + step.Epsilon));
        }
    }
}
