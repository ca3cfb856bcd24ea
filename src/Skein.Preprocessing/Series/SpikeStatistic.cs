using System.Buffers;

namespace Skein.Preprocessing.Series;

/// <summary>
/// Measures how far the last value of a window lies from the least-squares line through the earlier ones. For Gaussian noise around any
/// line, the result is close to standard normal, so one threshold suits every level, trend and window length.
/// </summary>
internal static class SpikeStatistic
{
    /// <summary>The fewest earlier values with which a value is compared.</summary>
    public const int FewestEarlier = 8;

    /// <summary>The size from which a value is clearly a spike. Gaussian noise reaches it once in 16,000 values.</summary>
    public const float Clear = 4;

    private const int MaxIgnoredSpikes = 3;

    // These keep all squares finite and above zero, and a rounding error from counting as a change.
    private const double Largest = 1e60, FinestStep = 1e-60, FinestRelativeStep = 1e-12;

    /// <summary>Returns the statistic, which is negative for a dip; NaN if the last value or too many earlier ones are missing.</summary>
    public static double Compute(ReadOnlySpan<double> window)
    {
        double[] buffer = ArrayPool<double>.Shared.Rent(window.Length);
        Span<double> values = buffer.AsSpan(0, window.Length);
        for (int place = 0; place < values.Length; place++)
        {
            values[place] = double.IsFinite(window[place]) ? Math.Clamp(window[place], -Largest, Largest) : double.NaN;
        }

        double statistic = MeasureLast(values);
        ArrayPool<double>.Shared.Return(buffer);
        return statistic;
    }

    private static double MeasureLast(Span<double> values)
    {
        Span<double> earlier = values[..^1];
        var line = Line.Fit(earlier);
        if (line.Count < FewestEarlier || double.IsNaN(values[^1])) return double.NaN;

        double minVariance = EstimateRoundingVariance(values);
        line = RefitWithoutSpikes(earlier, line, minVariance);
        double error = values[^1] - line.ValueAt(earlier.Length);
        double square = error * error / (1 + line.LeverageAt(earlier.Length));
        return Math.CopySign(ToNormal(square, line, minVariance), error);
    }

    /// <summary>
    /// Returns the variance of rounding to the smallest step between the values, or to whole numbers if that is finer. Counts and coarse
    /// sensors are often constant for a whole window, and would otherwise seem to have no noise.
    /// </summary>
    private static double EstimateRoundingVariance(ReadOnlySpan<double> values)
    {
        double step = 1;
        double previous = double.NaN;
        int changes = 0;
        foreach (double value in values)
        {
            if (double.IsNaN(value)) continue;
            double change = Math.Abs(value - previous);
            previous = value;
            if (change is 0 or double.NaN) continue;
            step = Math.Min(step, change);
            changes++;
        }

        // A single change, as from 0 to 0.9, shows the resolution only if it is one unit of a decimal place.
        double exponent = Math.Log10(step);
        bool isDecimalUnit = Math.Abs(exponent - Math.Round(exponent)) < 1e-3;
        if (changes == 1 && !isDecimalUnit) step /= 10;

        step = Math.Max(step, Math.Max(FinestStep, FinestRelativeStep * Math.Abs(values[^1])));
        return step * step / 12;
    }

    /// <summary>
    /// Returns the line without the clear spikes, which would inflate the noise and so hide the next one. They hide each other too, so the
    /// search continues past a value that is not clear, as the generalized ESD test does. It overwrites the values that it tries.
    /// </summary>
    private static Line RefitWithoutSpikes(Span<double> values, Line line, double minVariance)
    {
        Line accepted = line;
        for (int tried = 0; tried < MaxIgnoredSpikes; tried++)
        {
            (int place, double square) = FindFarthest(values, line);
            values[place] = double.NaN;
            line = Line.Fit(values);
            if (ToNormal(square, line, minVariance) > Clear) accepted = line;
        }

        return accepted;
    }

    /// <summary>Returns the value whose removal lowers the line's sum of squares most, and by how much.</summary>
    private static (int Place, double Square) FindFarthest(ReadOnlySpan<double> values, Line line)
    {
        (int Place, double Square) farthest = default;
        for (int place = 0; place < values.Length; place++)
        {
            double residual = values[place] - line.ValueAt(place);
            double square = residual * residual / (1 - line.LeverageAt(place));
            if (square > farthest.Square) farthest = (place, square);
        }

        return farthest;
    }

    /// <summary>
    /// Returns the normal deviate that is as rare as Student's t of one squared error against the others (Wallace 1959, "Bounds on normal
    /// approximations to Student's and the chi-square distributions").
    /// </summary>
    private static double ToNormal(double square, Line others, double minVariance)
    {
        int degreesOfFreedom = others.Count - 2;
        double ratio = square / Math.Max(others.Squares, degreesOfFreedom * minVariance);
        return Math.Sqrt((degreesOfFreedom - 0.5) * Math.Log(1 + ratio));
    }

    /// <summary>The least-squares line through the values that are not NaN, by their places.</summary>
    private readonly record struct Line(int Count, double MeanPlace, double Mean, double PlaceSquares, double Slope)
    {
        /// <summary>The sum of the squared residuals.</summary>
        public double Squares { get; private init; }

        // Separate passes keep the digits of small noise on a steep trend.
        public static Line Fit(ReadOnlySpan<double> values)
        {
            int count = 0;
            double meanPlace = 0, mean = 0;
            for (int place = 0; place < values.Length; place++)
            {
                if (double.IsNaN(values[place])) continue;
                count++;
                meanPlace += place;
                mean += values[place];
            }

            meanPlace /= count;
            mean /= count;
            double placeSquares = 0, products = 0;
            for (int place = 0; place < values.Length; place++)
            {
                if (double.IsNaN(values[place])) continue;
                placeSquares += (place - meanPlace) * (place - meanPlace);
                products += (place - meanPlace) * (values[place] - mean);
            }

            var line = new Line(count, meanPlace, mean, placeSquares, products / placeSquares);
            return line with { Squares = line.SumSquares(values) };
        }

        public double ValueAt(int place) => Mean + (Slope * (place - MeanPlace));

        /// <summary>Returns the variance of <see cref="ValueAt"/>, as a share of the noise's variance.</summary>
        public double LeverageAt(int place) => (1.0 / Count) + ((place - MeanPlace) * (place - MeanPlace) / PlaceSquares);

        private double SumSquares(ReadOnlySpan<double> values)
        {
            double squares = 0;
            for (int place = 0; place < values.Length; place++)
            {
                double residual = values[place] - ValueAt(place);
                if (!double.IsNaN(residual)) squares += residual * residual;
            }

            return squares;
        }
    }
}
