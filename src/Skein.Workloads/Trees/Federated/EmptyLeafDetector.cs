using System.Numerics.Tensors;

namespace Skein.Workloads.Trees.Federated;

/// <summary>Tells from a booster's local histograms of one tree whether a split may have left it without rows in a leaf.</summary>
/// <remarks>
/// LightGBM shows the root's histogram, and then that of one child of each split, without naming the parent. If that child is empty, its
/// histogram is zero. If its sibling is empty, it equals the parent's, which is an earlier histogram less some others. So a histogram
/// that is linearly independent of the earlier ones proves that both children have rows. The converse does not hold.
/// </remarks>
internal sealed class EmptyLeafDetector
{
    // Far above the rounding of a histogram, relative to the root's. Only hessians are used: they never cancel, so the root's are largest.
    private const double RelativeNoise = 1e-8;

    private readonly List<double[]> orthonormalBasis = [];
    private double noise;
    private int histograms;

    /// <summary>Whether one of the newest leaves may be empty. The root never is.</summary>
    public bool SuspectsEmptyLeaf { get; private set; }

    /// <summary>Takes the tree's next histogram, as pairs of a gradient and a hessian.</summary>
    public void Add(ReadOnlySpan<double> pairs)
    {
        double[] residual = ProjectOutBasis(pairs);
        double length = TensorPrimitives.Norm<double>(residual);
        bool isRoot = histograms == 0;
        if (isRoot) noise = RelativeNoise * length;
        histograms++;

        // Each earlier histogram may have left a residual of up to the noise out of the basis.
        bool isIndependent = length > 2 * histograms * noise;
        SuspectsEmptyLeaf = !isRoot && !isIndependent;
        if (length <= noise) return;
        TensorPrimitives.Divide<double>(residual, length, residual);
        orthonormalBasis.Add(residual);
    }

    // Modified Gram-Schmidt.
    private double[] ProjectOutBasis(ReadOnlySpan<double> pairs)
    {
        var hessians = new double[pairs.Length / 2];
        for (int bin = 0; bin < hessians.Length; bin++) hessians[bin] = pairs[(2 * bin) + 1];
        foreach (double[] direction in orthonormalBasis)
        {
            double component = TensorPrimitives.Dot<double>(hessians, direction);
            TensorPrimitives.MultiplyAdd<double>(direction, -component, hessians, hessians);
        }

        return hessians;
    }
}
