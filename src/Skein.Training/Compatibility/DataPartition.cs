using System.ComponentModel;

namespace Skein.Training.Data;

/// <content>Members of release 3c5282c, in which this class was the Dirichlet partition. Every subclass overrides these.</content>
public partial class DataPartition
{
    private readonly DirichletPartition? dirichlet;

    /// <summary>Creates a Dirichlet partition with this concentration, above 0.</summary>
    [Obsolete("Use DirichletPartition."), EditorBrowsable(EditorBrowsableState.Never)]
    public DataPartition(double alpha) => dirichlet = new DirichletPartition(alpha);

    /// <summary>The concentration α of a Dirichlet partition; NaN for other partitions.</summary>
    [Obsolete("Use ToString(), which has the partition's number."), EditorBrowsable(EditorBrowsableState.Never)]
    public double Alpha => (dirichlet ?? this as DirichletPartition)?.Concentration ?? double.NaN;

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => dirichlet!.ToString();

    private protected virtual void Deal(IReadOnlyList<long> labels, IReadOnlyList<List<int>> shares, long seed) =>
        ((DataPartition)dirichlet!).Deal(labels, shares, seed);
}
