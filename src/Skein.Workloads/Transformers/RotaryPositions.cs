using Skein.Training.LibTorch;
using Skein.Training.Models.Fused;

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

    // Complex numbers of magnitude 1, [positions, width / 2]; with a scheme, cosines and signed sines, [positions, 2, width].
    // No buffer of a module: those would follow its element type.
    private Tensor? rotations;

    // The same with the frequencies that LongRoPE has for long sequences.
    private Tensor? longRotations;

    /// <summary>Turns heads [n, t, h, headWidth] in float32, whatever their type.</summary>
    /// <param name="heads">The queries or keys.</param>
    /// <param name="start">The position of the first token; the largest one if the rows differ.</param>
    /// <param name="packed">The position of each token, [n, t], if the rows are packed or start at different positions; else null.</param>
    /// <param name="promptLength">The length of a prompt that comes in chunks. LongRoPE chooses its frequencies by the whole.</param>
    internal Tensor Apply(Tensor heads, int start, Tensor? packed = null, int promptLength = 0)
    {
        using var scope = NewDisposeScope();
        long[] shape = heads.shape;
        long end = packed is not null && scheme?.LongRope is not null
            ? PinnedMemory.PreferHost(packed).max().item<long>() + 1
            : start + shape[1];
        Tensor single = (width < headWidth ? heads.narrow(3, 0, width) : heads).to(float32);
        Tensor table;
        // Another thread may replace the table, whose memory then lives as long as this view.
        lock (growing)
        {
            table = For(Math.Max(end, promptLength), heads);
            table = packed is null ? table.narrow(0, start, shape[1]) : table.index_select(0, packed.flatten()).unflatten(0, packed.shape);
        }

        Tensor turned = scheme is null
            ? (single.reshape(shape[0], shape[1], shape[2], width / 2, 2).view_as_complex() * table.unsqueeze(-2)).view_as_real().flatten(3)
            : RotateHalves(single, table);
        turned = turned.to(heads.dtype);
        return (width < headWidth ? cat([turned, heads.narrow(3, width, headWidth - width)], 3) : turned).MoveToOuterDisposeScope();
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        rotations?.Dispose();
        longRotations?.Dispose();
    }

    private Tensor RotateHalves(Tensor heads, Tensor table) => FusedRotary.Suits(heads)
        ? new FusedRotary(table).Apply(heads)
        : (heads * table.narrow(-2, 0, 1)).add_(heads.roll(width / 2, 3) * table.narrow(-2, 1, 1));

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
        Tensor angles = arange(positions, float64).outer(tensor(frequencies));
        return polar(ones_like(angles), angles).to(complex64);
    }

    private Tensor RealTable(long positions, RotaryScheme frequencies, bool isLong)
    {
        // In float32 like transformers, whose rounding at far positions is part of the model.
        Tensor angles = arange(positions, float32).outer(frequencies.Frequencies(width, isLong));
        Tensor cosines = angles.cos(), sines = angles.sin();
        return stack([cat([cosines, cosines], 1), cat([-sines, sines], 1)], 1) * (frequencies.LongRope?.Magnitude ?? 1);
    }
}
