using Skein.Training.Kernels.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Rotary;

/// <summary>Launches <c>rotary.cu</c>, which turns the queries and the keys together, and reads each token's row of the table.</summary>
internal sealed class CudaRotary(RotaryTable table, int start, Tensor? positions) : GraphOperator
{
    private const int Threads = 256, ElementsOfThread = 2 * CudaProgram.Vector;

    private readonly int width = table.Width;
    private readonly bool pairsNeighbours = table.PairsNeighbours;

    protected override int RequiredGradients => 2;

    public static bool Suits(RotaryTable table, Tensor queries, Tensor keys) =>
        FusedOperator.AcceptsGpu(queries) && CudaProgram.Supports(queries.dtype) && keys.dtype == queries.dtype
        && queries.size(3) % ElementsOfThread == 0 && table.Width % ElementsOfThread == 0
        && KernelCheck.Passes(queries, new Variant(queries.dtype, (int)queries.size(3), table.Width, table.PairsNeighbours));

    /// <inheritdoc cref="RotaryTable.Apply"/>
    public static (Tensor Queries, Tensor Keys) Apply(RotaryTable table, Tensor queries, Tensor keys, int start, Tensor? positions)
    {
        Tensor[] turned = new CudaRotary(table, start, positions).RunAll(queries, keys);
        return (turned[0], turned[1]);
    }

    protected override Tensor[] ForwardAll(Tensor[] inputs, List<Tensor> saved)
    {
        saved.Add(CudaProgram.Align(table.Rotations));
        if (positions is not null) saved.Add(positions.contiguous());
        return Turn(inputs[0], inputs[1], saved, sign: 1);
    }

    protected override Tensor?[] BackwardAll(Tensor?[] gradients, List<Tensor> saved) =>
        Turn(gradients[0]!, gradients[1]!, saved, sign: -1);

    // The saved tensors are the table, and the positions if there are any.
    private Tensor[] Turn(Tensor queries, Tensor keys, List<Tensor> saved, float sign)
    {
        queries = CudaProgram.Align(queries);
        keys = CudaProgram.Align(keys);
        Tensor turnedQueries = empty_like(queries);
        Tensor turnedKeys = empty_like(keys);
        long[] shape = queries.shape;
        CudaProgram.Load("rotary.cu", queries.device_index, queries.dtype).Launch(
            "rotate", CudaProgram.CountBlocks(queries.numel() + keys.numel(), Threads * ElementsOfThread), Threads,
            queries, keys, turnedQueries, turnedKeys, saved[0], saved.ElementAtOrDefault(1),
            shape[0] * shape[1], (int)shape[1], start, (int)shape[2], (int)keys.size(2), (int)shape[3], width, pairsNeighbours, sign);
        return [turnedQueries, turnedKeys];
    }

    private readonly record struct Variant(ScalarType Type, int HeadWidth, int Width, bool PairsNeighbours) : IKernelTrial
    {
        private const int Rows = 2, Tokens = 19, Start = 3;

        public string Name => "rotary positions";

        public Tensor[] CreateInputs(TrialValues values)
        {
            Tensor angles = values.Draw(float32, Start + Tokens, Width / 2);
            RotaryTable table = PairsNeighbours ? RotaryTable.ForNeighbours(angles) : RotaryTable.ForHalves(angles, magnitude: 1);
            return
            [
                values.DrawTrained(Type, Rows, Tokens, 3, HeadWidth), values.DrawTrained(Type, Rows, Tokens, 2, HeadWidth),
                table.Rotations, values.DrawIndices(Tokens, Rows, Tokens),
            ];
        }

        public Tensor[] RunKernel(Tensor[] inputs) =>
            RunBothWays(inputs, positions => Apply(new RotaryTable(inputs[2]), inputs[0], inputs[1], Start, positions));

        public Tensor[] RunReference(Tensor[] inputs) =>
            RunBothWays(inputs, positions => new RotaryTable(inputs[2]).ApplyComposed(inputs[0], inputs[1], Start, positions));

        private static Tensor[] RunBothWays(Tensor[] inputs, Func<Tensor?, (Tensor Queries, Tensor Keys)> turn)
        {
            (Tensor Queries, Tensor Keys) counted = turn(null), given = turn(inputs[3]);
            return [counted.Queries, counted.Keys, given.Queries, given.Keys];
        }
    }
}
