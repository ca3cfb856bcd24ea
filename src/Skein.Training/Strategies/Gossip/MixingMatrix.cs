namespace Skein.Training.Strategies.Gossip;

/// <summary>
/// The weight matrix W of gossip averaging: peer i replaces its parameters x_i with the weighted average Σ_j W_ij x_j. The matrix is
/// symmetric and doubly stochastic, which preserves the mean of the peers' parameters. Immutable and thread-safe.
/// </summary>
/// <remarks>
/// The weights are Metropolis-Hastings weights (Xiao and Boyd 2004): an edge has weight 1 / (1 + d), where d is the larger neighbour count
/// of its two peers. The spectral gap is 1 - max(|λ₂|, |λₙ|), for the second-largest and the smallest eigenvalue. Ignoring gradient
/// updates, each exchange shrinks the peers' distance from their mean by at least that fraction.
/// </remarks>
internal sealed class MixingMatrix
{
    private const double Tolerance = 1e-12;
    private readonly double[,] weights;

    /// <summary>Creates a mixing matrix and validates its weights.</summary>
    /// <exception cref="ArgumentException">The matrix is not square, symmetric, non-negative and doubly stochastic.</exception>
    public MixingMatrix(double[,] weights)
    {
        this.weights = (double[,])weights.Clone();
        Validate();
    }

    /// <summary>The number of peers.</summary>
    public int Size => weights.GetLength(0);

    /// <summary>The weight that peer <paramref name="row"/> gives to peer <paramref name="column"/>, from 0 to 1.</summary>
    public double this[int row, int column] => weights[row, column];

    /// <summary>
    /// Creates a mixing matrix with Metropolis-Hastings weights (Xiao and Boyd 2004, "Fast linear iterations for distributed averaging").
    /// Neighbours i and j with degrees d_i and d_j get the weight 1 / (1 + max(d_i, d_j)), and the diagonal makes each row sum to 1.
    /// </summary>
    /// <param name="neighbours">Each peer's neighbours, from <see cref="GossipTopology.Neighbours"/>.</param>
    /// <exception cref="ArgumentException">The graph is not symmetric.</exception>
    public static MixingMatrix MetropolisHastings(IReadOnlyList<IReadOnlyList<int>> neighbours)
    {
        var weights = new double[neighbours.Count, neighbours.Count];
        for (int i = 0; i < neighbours.Count; i++)
        {
            double selfWeight = 1;
            foreach (int j in neighbours[i])
            {
                weights[i, j] = 1.0 / (1 + Math.Max(neighbours[i].Count, neighbours[j].Count));
                selfWeight -= weights[i, j];
            }

            // Rounding may make a weight that should be 0 slightly negative.
            weights[i, i] = Math.Abs(selfWeight) < Tolerance ? 0 : selfWeight;
        }

        return new MixingMatrix(weights);
    }

    /// <summary>
    /// Returns the spectral gap: 1 minus the second-largest absolute eigenvalue of the matrix. Each exchange shrinks the peers' distance
    /// from their mean to at most (1 - gap) of its value, so 1 means immediate consensus and 0 means no convergence.
    /// </summary>
    public double SpectralGap()
    {
        // Subtracting 1/n removes the eigenvalue λ₁ = 1, which belongs to the mean. The largest remaining magnitude determines the gap.
        int n = Size;
        var matrix = new double[n, n];
        for (int i = 0; i < n; i++)
        {
            for (int j = 0; j < n; j++) matrix[i, j] = weights[i, j] - (1.0 / n);
        }

        return 1 - SymmetricEigenvalues.Of(matrix).Max(Math.Abs);
    }

    private void Validate()
    {
        int n = weights.GetLength(0);
        if (n == 0 || weights.GetLength(1) != n)
        {
            throw new ArgumentException($"a mixing matrix must be square, not {n} x {weights.GetLength(1)}");
        }

        for (int i = 0; i < n; i++)
        {
            double row = 0, column = 0;
            for (int j = 0; j < n; j++)
            {
                row += weights[i, j];
                column += weights[j, i];
                if (!(weights[i, j] >= 0))
                {
                    throw new ArgumentException(
                        $"the mixing weight of peer {j} at peer {i} is {weights[i, j]}: weights must be at least 0");
                }

                if (Math.Abs(weights[i, j] - weights[j, i]) > Tolerance)
                {
                    throw new ArgumentException(
                        $"peer {i} gives peer {j} the weight {weights[i, j]}, but peer {j} gives peer {i} the weight {weights[j, i]}: a "
                        + "mixing matrix must be symmetric");
                }
            }

            if (Math.Abs(row - 1) > Tolerance || Math.Abs(column - 1) > Tolerance)
            {
                throw new ArgumentException(
                    $"row {i} sums to {row:R} and column {i} to {column:R}: a mixing matrix must be doubly stochastic, with all sums equal "
                    + "to 1");
            }
        }
    }
}
