using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Rotary;

/// <summary>
/// The angles by which rotary embeddings turn the pairs of a head (Su et al. 2021, "RoFormer", equation 34). They turn in float32, whatever
/// the heads' type.
/// </summary>
/// <param name="Rotations">
/// If pairs are neighbouring elements, complex numbers of magnitude 1, [positions, width / 2]. If pair i is elements i and i + width / 2,
/// float32 [positions, 2, width]: the cosines twice, and then the negated and the plain sines. Elements beyond the width do not turn.
/// </param>
internal readonly record struct RotaryTable(Tensor Rotations)
{
    public bool PairsNeighbours => Rotations.is_complex();

    public int Width => (int)Rotations.size(-1) * (PairsNeighbours ? 2 : 1);

    /// <summary>Creates the table for pairs of neighbours, from angles [positions, width / 2].</summary>
    public static RotaryTable ForNeighbours(Tensor angles) => new(polar(ones_like(angles), angles).to(complex64));

    /// <summary>Creates the table for pairs of halves, from float32 angles [positions, width / 2] and a factor of the results.</summary>
    public static RotaryTable ForHalves(Tensor angles, double magnitude)
    {
        Tensor cosines = angles.cos(), sines = angles.sin();
        return new(stack([cat([cosines, cosines], 1), cat([-sines, sines], 1)], 1) * magnitude);
    }

    /// <summary>Turns queries and keys [n, t, heads, d] with the fastest version that suits them.</summary>
    /// <param name="queries">The queries.</param>
    /// <param name="keys">The keys, which may have fewer heads.</param>
    /// <param name="start">The position of each row's first token.</param>
    /// <param name="positions">The position of each token, [n, t], instead; or null.</param>
    public (Tensor Queries, Tensor Keys) Apply(Tensor queries, Tensor keys, int start, Tensor? positions) =>
        CudaRotary.Suits(this, queries, keys)
            ? CudaRotary.Apply(this, queries, keys, start, positions)
            : ApplyComposed(queries, keys, start, positions);

    /// <summary>The reference, which only a job's step on a CPU fuses in part.</summary>
    public (Tensor Queries, Tensor Keys) ApplyComposed(Tensor queries, Tensor keys, int start, Tensor? positions)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor ofTokens = positions is null
            ? Rotations.narrow(0, start, queries.size(1))
            : Rotations.index_select(0, positions.flatten()).unflatten(0, positions.shape);
        return scope.MoveToOuter(Turn(queries, ofTokens), Turn(keys, ofTokens));
    }

    private Tensor Turn(Tensor heads, Tensor ofTokens)
    {
        using DisposeScope scope = NewDisposeScope();
        int width = Width;
        long rest = heads.size(3) - width;
        Tensor single = (rest > 0 ? heads.narrow(3, 0, width) : heads).to(float32);
        Tensor turned = (PairsNeighbours ? TurnNeighbours(single, ofTokens) : TurnHalves(single, ofTokens)).to(heads.dtype);
        return (rest > 0 ? cat([turned, heads.narrow(3, width, rest)], 3) : turned).MoveToOuterDisposeScope();
    }

    private static Tensor TurnNeighbours(Tensor heads, Tensor ofTokens)
    {
        long[] shape = heads.shape;
        Tensor pairs = heads.reshape(shape[0], shape[1], shape[2], shape[3] / 2, 2).view_as_complex();
        return (pairs * ofTokens.unsqueeze(-2)).view_as_real().flatten(3);
    }

    private static Tensor TurnHalves(Tensor heads, Tensor ofTokens) => FusedRotary.Suits(heads)
        ? new FusedRotary(ofTokens).Apply(heads)
        : (heads * ofTokens.narrow(-2, 0, 1)).add_(heads.roll(heads.size(3) / 2, 3) * ofTokens.narrow(-2, 1, 1));
}
