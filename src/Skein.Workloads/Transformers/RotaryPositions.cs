using Skein.Training.Kernels.Rotary;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Transformers;

/// <summary>
/// Turns pair i of a query or key at position m by the angle m · 10,000^(-2i/d), so that the product of a query and a key depends on the
/// distance between them only (Su et al. 2021, "RoFormer", equation 34). Thread-safe.
/// </summary>
/// <param name="headWidth">The d above; even.</param>
/// <param name="scheme">
/// The frequencies of a Hugging Face model, whose pair i is elements i and i + d/2. If null, pairs are neighbouring elements.
/// </param>
internal sealed class RotaryPositions(int headWidth, RotaryScheme? scheme = null) : IDisposable
{
    private const double Base = 10_000;

    private readonly int width = scheme?.Width ?? headWidth;
    private readonly Lock growing = new();

    // The tensor of a RotaryTable.
    // No buffer of a module: those would follow its element type.
    private Tensor? rotations;

    // The same with the frequencies that LongRoPE has for long sequences.
    private Tensor? longRotations;

    /// <summary>Turns queries and keys [n, t, heads, headWidth].</summary>
    /// <param name="queries">The queries.</param>
    /// <param name="keys">The keys.</param>
    /// <param name="start">The position of the first token; the largest one if the rows differ.</param>
    /// <param name="packed">The position of each token, [n, t], if the rows are packed or start at different positions; else null.</param>
    /// <param name="promptLength">The length of a prompt that comes in chunks. LongRoPE chooses its frequencies by the whole.</param>
    internal (Tensor Queries, Tensor Keys) Apply(Tensor queries, Tensor keys, int start, Tensor? packed = null, int promptLength = 0)
    {
        using var scope = NewDisposeScope();
        long end = packed is not null && scheme?.LongRope is not null
            ? PinnedMemory.PreferHost(packed).max().item<long>() + 1
            : start + queries.size(1);
        RotaryTable table;
        // Another thread may replace the table, whose memory then lives as long as this view.
        lock (growing) table = new RotaryTable(For(Math.Max(end, promptLength), queries).alias());
        (queries, keys) = table.Apply(queries, keys, start, packed);
        return scope.MoveToOuter(queries, keys);
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        rotations?.Dispose();
        longRotations?.Dispose();
    }

    private Tensor For(long positions, Tensor heads)
    {
        bool isLong = positions > scheme?.LongRope?.Context;
        ref Tensor? kept = ref isLong ? ref longRotations : ref rotations;
        if (kept is null || kept.shape[0] < positions || kept.device_type != heads.device_type || kept.device_index != heads.device_index)
        {
            // Twice as many as asked for, since one more may be wanted with each token.
            Tensor table = scheme is null ? ComplexTable(2 * positions) : RealTable(2 * positions, scheme, isLong);
            kept?.Dispose();
            kept = table.to(heads.device).DetachFromDisposeScope();
        }

        return kept;
    }

    private Tensor ComplexTable(long positions)
    {
        double[] frequencies = [.. Enumerable.Range(0, headWidth / 2).Select(pair => Math.Pow(Base, -2.0 * pair / headWidth))];
        // In double: at far positions a float's angle would be off.
        return RotaryTable.ForNeighbours(arange(positions, float64).outer(tensor(frequencies))).Rotations;
    }

    private Tensor RealTable(long positions, RotaryScheme frequencies, bool isLong)
    {
        // In float32 like transformers, whose rounding at far positions is part of the model.
        Tensor angles = arange(positions, float32).outer(frequencies.Frequencies(width, isLong));
        return RotaryTable.ForHalves(angles, frequencies.LongRope?.Magnitude ?? 1).Rotations;
    }
}
