using System.Numerics;
using Skein.Training.Kernels.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Norms;

/// <summary>
/// Launches <c>rms_norm.cu</c>. The inputs are the states, the weight and an optional branch. The outputs are the normalized values, and
/// optionally the sum of the states and the branch.
/// </summary>
internal sealed class CudaRmsNorm : GraphOperator
{
    private const int Warp = 32, MaxThreads = 1024, ThreadsOfNarrowRows = 256;

    private readonly Variant variant;
    private readonly CudaProgram program;
    private readonly bool returnsSum;
    private readonly bool trainsWeight;

    // The threads that share a row, and those of a block.
    private readonly int lanes, threads;

    private CudaRmsNorm(Variant variant, Tensor weight, bool returnsSum)
    {
        this.variant = variant;
        this.returnsSum = returnsSum;
        trainsWeight = weight.requires_grad;
        program = CudaProgram.Load(
            "rms_norm.cu", weight.device_index, variant.States, variant.Branch ?? variant.Output, variant.Weight, variant.Output);
        int vectors = variant.Width / CudaProgram.Vector;
        lanes = vectors <= Warp ? (int)BitOperations.RoundUpToPowerOf2((uint)vectors) : (vectors + Warp - 1) / Warp * Warp;
        threads = lanes <= Warp ? ThreadsOfNarrowRows : lanes;
    }

    private float Offset => variant.Norm.AddsOne ? 1 : 0;

    private int RowsOfBlock => threads / lanes;

    public static bool Suits(RmsNormOperator norm, Tensor states, Tensor weight, Tensor? branch)
    {
        if (!FusedOperator.AcceptsGpu(states) || !CudaProgram.Supports(states.dtype) || !CudaProgram.Supports(weight.dtype)) return false;
        long width = states.size(-1);
        if (width % CudaProgram.Vector != 0 || width > MaxThreads * CudaProgram.Vector || weight.numel() != width) return false;
        if (weight.device_type != states.device_type || weight.device_index != states.device_index) return false;
        if (branch is not null)
        {
            bool keepsType = branch.dtype == states.dtype || branch.dtype == bfloat16;
            if (!keepsType || !branch.shape.SequenceEqual(states.shape)) return false;
        }

        return KernelCheck.Passes(states, Describe(norm, states, weight, branch));
    }

    public static Tensor Apply(RmsNormOperator norm, Tensor states, Tensor weight) =>
        Run(Describe(norm, states, weight, branch: null), states, weight, branch: null, returnsSum: false)[0];

    public static (Tensor Output, Tensor Sum) AddAndApply(RmsNormOperator norm, Tensor states, Tensor weight, Tensor? branch)
    {
        Tensor[] outputs = Run(Describe(norm, states, weight, branch), states, weight, branch, returnsSum: true);
        return (outputs[0], outputs[1]);
    }

    protected override Tensor[] ForwardAll(Tensor[] inputs, List<Tensor> saved)
    {
        Tensor states = CudaProgram.Align(inputs[0]);
        Tensor weight = CudaProgram.Align(inputs[1]);
        Tensor? branch = variant.Branch is null ? null : CudaProgram.Align(inputs[2]);
        long rows = states.numel() / variant.Width;
        Tensor sums = branch is null ? states : empty_like(states);
        Tensor output = empty_like(states, variant.Output);
        Tensor factors = empty(rows, float32, states.device);
        program.Launch(
            "rms_norm_forward", CudaProgram.CountBlocks(rows, RowsOfBlock), threads,
            states, branch, weight, sums, output, factors, rows, variant.Width, lanes, Offset, (float)variant.Norm.Epsilon);
        saved.AddRange(sums, weight, factors);
        return returnsSum ? [output, sums] : [output];
    }

    protected override Tensor?[] BackwardAll(Tensor?[] gradients, List<Tensor> saved)
    {
        Tensor sums = saved[0];
        Tensor factors = saved[2];
        long rows = factors.numel();
        // As many blocks as are certain to run at once.
        long blocks = Math.Min(CudaProgram.CountBlocks(rows, RowsOfBlock), program.Driver.Multiprocessors * (MaxThreads / threads));
        Tensor? ofSums = gradients is [_, { } passedOn] ? CudaProgram.Align(passedOn) : null;
        Tensor ofStates = empty_like(sums);
        Tensor? ofNarrowBranch = variant.Branch is { } type && type != variant.States ? empty_like(sums, type) : null;
        Tensor? partsOfWeight = trainsWeight ? empty(blocks * RowsOfBlock, variant.Width, float32, sums.device) : null;
        program.Launch(
            "rms_norm_backward", blocks, threads,
            CudaProgram.Align(gradients[0]!), ofSums, sums, CudaProgram.Align(saved[1]), factors, ofStates, ofNarrowBranch, partsOfWeight,
            rows, variant.Width, lanes, Offset);
        Tensor? ofWeight = partsOfWeight?.sum(dim: 0);
        return variant.Branch is null ? [ofStates, ofWeight] : [ofStates, ofWeight, ofNarrowBranch ?? ofStates.alias()];
    }

    // Only linear layers read the output, and autocast would round it for each of them.
    private static Variant Describe(RmsNormOperator norm, Tensor states, Tensor weight, Tensor? branch)
    {
        ScalarType output = Autocast.TypeOnGpu == bfloat16 ? bfloat16 : states.dtype;
        return new Variant(norm, (int)states.size(-1), states.dtype, weight.dtype, branch?.dtype, output);
    }

    private static Tensor[] Run(Variant variant, Tensor states, Tensor weight, Tensor? branch, bool returnsSum)
    {
        var @operator = new CudaRmsNorm(variant, weight, returnsSum);
        Tensor view = ViewIfTrained(weight);
        return branch is null ? @operator.RunAll(states, view) : @operator.RunAll(states, view, branch);
    }

    private readonly record struct Variant(
        RmsNormOperator Norm, int Width, ScalarType States, ScalarType Weight, ScalarType? Branch, ScalarType Output) : IKernelTrial
    {
        // The last block is only partly filled.
        private const int Rows = 37;

        public string Name => "RMSNorm";

        public Tensor[] CreateInputs(TrialValues values)
        {
            Tensor[] inputs = [values.DrawTrained(States, Rows, Width), values.DrawTrained(Weight, Width)];
            return Branch is { } type ? [.. inputs, values.DrawTrained(type, Rows, Width)] : inputs;
        }

        public Tensor[] RunKernel(Tensor[] inputs) => Run(this, inputs[0], inputs[1], inputs.ElementAtOrDefault(2), returnsSum: true);

        public Tensor[] RunReference(Tensor[] inputs)
        {
            Tensor sum = Branch is null ? inputs[0].clone() : inputs[0] + inputs[2];
            return [Norm.ApplyReference(sum, inputs[1]), sum];
        }
    }
}
