using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// Turns pair i of a query or key at position m by the angle m · 10,000^(-2i/d), so that the product of a query and a key depends on the
/// distance between them only (Su et al. 2021, "RoFormer", equation 34). Not thread-safe.
/// </summary>
/// <param name="headWidth">The d above; even.</param>
/// <param name="scheme">
/// The frequencies of a Hugging Face model, whose pair i is elements i and i + d/2. If null, pairs are neighbouring elements.
/// </param>
internal sealed class RotaryPositions(int headWidth, RotaryScheme? scheme = null) : IDisposable
{
    private const double Base = 10_000;

    // Complex numbers of magnitude 1, [positions, headWidth / 2]; with a scheme, cosines and signed sines, [positions, 2, headWidth].
    // No buffer of a module: those would follow its element type.
    private Tensor? rotations;

    /// <summary>Turns <paramref name="heads"/> [n, t, h, headWidth], which begin at that position, in float32 whatever their
    /// type.</summary>
    internal Tensor Apply(Tensor heads, int start)
    {
        using var scope = NewDisposeScope();
        long[] shape = heads.shape;
        Tensor single = heads.to(float32), table = For(start + shape[1], heads).narrow(0, start, shape[1]);
        Tensor turned = scheme is null
            ? (single.reshape(shape[0], shape[1], shape[2], headWidth / 2, 2).view_as_complex() * table.unsqueeze(1))
                .view_as_real().flatten(3)
            : (single * table.narrow(1, 0, 1)) + (single.roll(headWidth / 2, 3) * table.narrow(1, 1, 1));
        return turned.to(heads.dtype).MoveToOuterDisposeScope();
    }

    /// <inheritdoc/>
    public void Dispose() => rotations?.Dispose();

    private Tensor For(long positions, Tensor heads)
    {
        if (rotations is null
            || rotations.shape[0] < positions
            || rotations.device_type != heads.device_type
            || rotations.device_index != heads.device_index)
        {
            rotations?.Dispose();
            // Twice as many as asked for, since one more may be wanted with each token.
            Tensor table = scheme is null ? ComplexTable(2 * positions) : RealTable(2 * positions, scheme);
            rotations = table.to(heads.device).DetachFromDisposeScope();
        }

        return rotations;
    }

    private Tensor ComplexTable(long positions)
    {
        double[] frequencies = [.. Enumerable.Range(0, headWidth / 2).Select(pair => Math.Pow(Base, -2.0 * pair / headWidth))];
        // In double: at far positions a float's angle would be off.
        Tensor angles = arange(positions, float64).outer(tensor(frequencies));
        return polar(ones_like(angles), angles).to(complex64);
    }

    private Tensor RealTable(long positions, RotaryScheme frequencies)
    {
        // In float32 like transformers, whose rounding at far positions is part of the model.
        Tensor angles = arange(positions, float32).outer(frequencies.Frequencies(headWidth));
        Tensor cosines = angles.cos(), sines = angles.sin();
        return stack([cat([cosines, cosines], 1), cat([-sines, sines], 1)], 1);
    }
}
