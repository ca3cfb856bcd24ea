using System.Text.Json.Serialization;

namespace Skein.Data.Prediction;

/// <summary>
/// Gives a regression's predictions their intervals, by split conformal prediction with normalized errors (Lei et al. 2018,
/// "Distribution-free predictive inference for regression"). The usual error is a piecewise-linear function of the prediction.
/// </summary>
/// <remarks>
/// From 100 held-out rows, the width follows the errors at similar predictions. With 100 rows, the coverage of a 90% interval varies by
/// about 3 points, whereas <c>--folds</c> calibrates on all rows. A federation calibrates one width on its validation rows. Both ends stop
/// at 0 if no training or held-out target was negative. An export keeps the calibration of its unquantized model.
/// </remarks>
/// <param name="Rows">The number of held-out rows.</param>
/// <param name="Knots">Strictly ascending predictions.</param>
/// <param name="Scales">The mean absolute error around each knot, above 0.</param>
/// <param name="Quantiles">Evenly spaced order statistics of the absolute errors divided by their scale. The last is the largest.</param>
/// <param name="IsNonNegative">Whether no held-out target was negative.</param>
internal sealed record IntervalCalibration(int Rows, float[] Knots, float[] Scales, float[] Quantiles, bool IsNonNegative)
{
    // Scales from fewer rows would fit their errors too closely, and the intervals would be too narrow.
    private const int RowsPerKnot = 50, MaxKnots = 10, MaxQuantiles = 200;
    private const double MinScale = 0.05, Rounding = 1e-6, DriftMargin = 2;

    /// <summary>The output columns.</summary>
    public static ColumnSpec[] Specs { get; } = [new("lower", ColumnKind.Number), new("upper", ColumnKind.Number)];

    /// <summary>Whether <see cref="IsNonNegative"/> also bounds the interval of a negative prediction.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool ClipsAtZero { get; init; }

    /// <summary>Calibrates on held-out rows, in any order; returns null if there are none.</summary>
    public static IntervalCalibration? Of(IEnumerable<(float Predicted, double Residual)> heldOut)
    {
        (float Predicted, double Residual)[] rows = [.. heldOut.Where(static row => float.IsFinite((float)row.Residual))];
        if (rows.Length == 0) return null;
        float[] predictions = Array.ConvertAll(rows, static row => row.Predicted);
        double[] errors = Array.ConvertAll(rows, static row => Math.Abs(row.Residual));
        Array.Sort(predictions, errors);
        double min = Math.Max(MinScale * errors.Average(), float.Epsilon);
        int size = Math.Max(RowsPerKnot, rows.Length / MaxKnots);
        List<float> knots = [], scales = [];
        for (int start = 0, end; start < rows.Length; start = end)
        {
            // Equal predictions stay together, and the last group takes the remainder.
            end = start + size;
            while (end < rows.Length && predictions[end] == predictions[end - 1]) end++;
            if (end + size > rows.Length) end = rows.Length;
            knots.Add(predictions[start..end].Average());
            scales.Add((float)Math.Max(min, errors[start..end].Average()));
        }

        // The targets were standardized in float32, so a zero may have become slightly negative.
        double zero = -Rounding * Math.Abs(predictions[^1]);
        var fitted = new IntervalCalibration(
            rows.Length, [.. knots], [.. scales], [], Array.TrueForAll(rows, row => row.Predicted + row.Residual >= zero));
        for (int row = 0; row < errors.Length; row++) errors[row] /= fitted.ScaleAt(predictions[row]);
        Array.Sort(errors);
        return fitted with { Quantiles = QuantilesOf(rows.Length, place => errors[place]), ClipsAtZero = true };
    }

    /// <summary>Returns the calibration for rows that are later than the held-out ones.</summary>
    /// <remarks>
    /// The held-out periods show only one course of a drift, and the next may be steeper. So the part of the error that periods have in
    /// common is doubled. For a random walk, a 90% interval then covers about 90% of an equally long future on average, instead of 73%.
    /// </remarks>
    /// <param name="drift">The result of <see cref="MetricIntervals.MeasureDrift"/>.</param>
    public IntervalCalibration Widen(double drift)
    {
        if (drift == 0) return this;
        // The next drift may also hit the predictions that the last has spared, so all get the same addition.
        double added = ((DriftMargin * DriftMargin) - 1) * drift * Scales.Average(static scale => (double)scale * scale);
        return this with { Scales = Array.ConvertAll(Scales, scale => (float)Math.Sqrt(((double)scale * scale) + added)) };
    }

    /// <summary>Returns the <see cref="Quantiles"/> of some rows, given the error at each place in their ascending order.</summary>
    public static float[] QuantilesOf(int rows, Func<long, double> errorAt)
    {
        int count = Math.Min(rows, MaxQuantiles);
        return [.. Enumerable.Range(1, count).Select(step => (float)errorAt((((long)step * rows) - 1) / count))];
    }

    /// <summary>Returns the function from a prediction to the bounds that hold the true value with a probability.</summary>
    /// <exception cref="ArgumentException">The probability is out of range, or too high for the number of rows.</exception>
    /// <exception cref="InvalidDataException">The stored calibration is damaged.</exception>
    public Func<float, (float Lower, float Upper)> For(double probability)
    {
        if (probability is not (> 0 and < 1))
        {
            throw new ArgumentException($"--interval is {probability}: it must be a probability above 0 and below 1, such as 0.9");
        }

        if (Knots is [] || Knots.Length != Scales.Length || Quantiles is [] || Scales.Concat(Quantiles).Min() < 0
            || Knots.Zip(Knots.Skip(1)).Any(static pair => pair.First >= pair.Second))
        {
            throw new InvalidDataException("the model's 'interval_calibration' is damaged: restore the model, or train it again");
        }

        long rank = Math.Max(1, (long)Math.Ceiling(((Rows + 1.0) * probability) - Rounding));
        if (rank > Rows)
        {
            throw new ArgumentException(
                $"--interval {probability} needs {Math.Ceiling((probability / (1 - probability)) - Rounding):N0} held-out rows, but the "
                + $"model was calibrated on {Rows:N0}: lower it, or train with more test rows or with --folds 5");
        }

        float quantile = Quantiles[(rank - 1) * Quantiles.Length / Rows];
        return predicted =>
        {
            float margin = (float)(quantile * ScaleAt(predicted));
            float min = IsNonNegative && (ClipsAtZero || predicted >= 0) ? 0 : float.NegativeInfinity;
            return (Math.Max(min, predicted - margin), Math.Max(min, predicted + margin));
        };
    }

    private double ScaleAt(double predicted)
    {
        if (Knots.Length == 1) return Scales[0];
        int next = 0;
        while (next < Knots.Length && Knots[next] < predicted) next++;
        // Beyond the knots, errors may keep growing along the overall trend, but do not shrink.
        return next > 0 && next < Knots.Length
            ? Along(next - 1, next)
            : Math.Max(Along(0, Knots.Length - 1), next == 0 ? Scales[0] : Scales[^1]);

        double Along(int from, int to) => double.Lerp(Scales[from], Scales[to], (predicted - Knots[from]) / (Knots[to] - Knots[from]));
    }
}
