namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>A small regression that grows row by row, and keeps each slope at its prior unless the rows clearly contradict it.</summary>
internal sealed class OnlineRegression(int terms)
{
    // The squared t statistic below which a difference is taken for chance.
    private const double Chance = 5;

    /// <summary>For each term, its products with every term and then with the target: [terms, terms + 1].</summary>
    public double[] Products { get; } = new double[terms * (terms + 1)];

    public int Rows { get; private set; }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(double[] row, double target)
    {
        Rows++;
        for (int term = 0, at = 0; term < terms; term++)
        {
            foreach (double other in row) Products[at++] += row[term] * other;
            Products[at++] += row[term] * target;
        }
    }

    /// <summary>Runs one sweep of coordinate descent, with the threshold of a non-negative garrote.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Improve(double[] slopes, double[] priors, double variance)
    {
        for (int term = 0; term < terms; term++)
        {
            ReadOnlySpan<double> row = Products.AsSpan(term * (terms + 1), terms + 1);
            slopes[term] = priors[term];
            double rest = row[terms];
            for (int other = 0; other < terms; other++) rest -= row[other] * slopes[other];
            if (row[term] <= 0 || rest * rest <= Chance * variance * row[term]) continue;
            slopes[term] += (rest / row[term]) - (Chance * variance / rest);
        }
    }
}
