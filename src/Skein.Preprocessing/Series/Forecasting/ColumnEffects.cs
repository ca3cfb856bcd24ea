namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>A number, or one value of a category, with a linear effect on the transformed target.</summary>
/// <param name="Column">The position among the plan's columns.</param>
/// <param name="Id">The category's id; 0 for a number.</param>
/// <param name="Usual">The term's value at most steps, which has no effect; null to take each series' mean.</param>
/// <param name="Slope">The effect that all series share, in units of a series' <see cref="ColumnEffects.Size"/>.</param>
/// <param name="Reach">The farthest from the usual value that the training data was.</param>
internal sealed record EffectTerm(int Column, int Id, double? Usual, double Slope = 0, double Reach = 0)
{
    public double ValueOf(double cell) => Id == 0 || double.IsNaN(cell) ? cell : cell == Id ? 1 : 0;
}

/// <summary>
/// The effects of holidays, promotions and prices on one series, which trees cannot learn from a few examples. Smoothing is linear, so
/// the slopes are those of a regression of the target's errors on the terms' errors. They start as the plan's, and move where the series
/// clearly differs. The slopes at a step depend on no later value. Immutable.
/// </summary>
internal sealed class ColumnEffects
{
    public const int MaxTerms = 32;

    private const int FewestSteps = 8, Repeats = 5;

    // A line is trusted up to this multiple of the distance that it was fitted on.
    private const double Extrapolation = 3;

    private readonly Track[] tracks;
    private readonly double[] sizes;

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public ColumnEffects(ForecastPlan plan, double[] targets, double[][] columns)
    {
        tracks = [.. plan.Effects!.Select(term => new Track(plan, term, targets, columns[term.Column]))];
        var smoothed = new SmoothedSeries(targets, plan.Smoothing);
        (sizes, Remainder, Regression) = (new double[targets.Length], [.. targets], new(tracks.Length));
        double[] errors = new double[tracks.Length], shared = new double[tracks.Length], slopes = new double[tracks.Length];
        for (int at = 0, count = 0; at < targets.Length; at++)
        {
            if (double.IsNaN(targets[at])) continue;
            count++;
            sizes[at] = Size = plan.Smoothing.LogScale > 0 ? 1 : Size + ((Math.Abs(targets[at]) - Size) / count);
            double residual = smoothed.Errors[at], effect = 0;
            for (int term = 0; term < tracks.Length; term++)
            {
                errors[term] = double.IsNaN(tracks[term].Errors[at]) ? 0 : tracks[term].Errors[at];
                slopes[term] += (tracks[term].Term.Slope * Size) - shared[term];
                shared[term] = tracks[term].Term.Slope * Size;
                residual -= slopes[term] * errors[term];
            }

            // The errors of the first season include the season itself.
            if (at >= plan.Smoothing.Season)
            {
                Regression.Add(errors, smoothed.Errors[at]);
                Variance += ((residual * residual) - Variance) / Regression.Rows;
                if (Regression.Rows >= FewestSteps) Regression.Improve(slopes, shared, Variance);
            }

            for (int term = 0; term < tracks.Length; term++)
            {
                tracks[term].OwnSlopes[at] = slopes[term] - shared[term];
                effect += tracks[term].EffectOf(tracks[term].Values[at], at, Size);
            }

            if (effect != 0) Remainder[at] = plan.Smoothing.Restore(smoothed.Values[at] - effect);
        }
    }

    /// <summary>The series without the effects, in the unit of the target.</summary>
    public double[] Remainder { get; }

    public OnlineRegression Regression { get; }

    /// <summary>The mean squared error that the effects leave.</summary>
    public double Variance { get; }

    /// <summary>The mean absolute target, or 1 if effects are factors.</summary>
    public double Size { get; }

    /// <summary>Returns the farthest that a term has been from its usual value.</summary>
    public double ReachOf(int term) => tracks[term].Reaches[^1];

    /// <summary>Returns the effect on a forecast, in transformed values. A column that it cannot read is guessed from its past.</summary>
    public double On(ForecastCase forecast)
    {
        double effect = 0;
        foreach (Track track in tracks) effect += track.EffectOf(track.ValueIn(forecast), forecast.Origin, sizes[forecast.Origin]);
        return effect;
    }

    /// <summary>The state of one term after every step.</summary>
    private sealed class Track
    {
        private readonly double[] cells, centers;
        private readonly bool[] persists;
        private readonly int season;

        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        public Track(ForecastPlan plan, EffectTerm term, double[] targets, double[] cells)
        {
            (int length, int lead) = (targets.Length, (plan.Horizon + 1) / 2);
            (Term, this.cells, season, persists) = (term, cells, plan.Smoothing.Season, new bool[length]);
            (Values, OwnSlopes, Reaches, centers) = (new double[length], new double[length], new double[length], new double[length]);
            double sum = 0, count = 0, reach = 0, advantage = 0;
            var seen = new double[length];
            for (int at = 0; at < length; at++)
            {
                double value = Values[at] = at == 0 ? term.ValueOf(cells[0]) : ValueIn(new(at - 1, 1, ulong.MaxValue));
                if (!double.IsNaN(value)) (sum, count) = (sum + value, count + 1);
                centers[at] = term.Usual ?? sum / count;
                Reaches[at] = reach = double.MaxNumber(reach, Math.Abs(value - centers[at]));
                double gain = at < lead ? 0 : Math.Abs(value - Typical(at - lead, lead)) - Math.Abs(value - Values[at - lead]);
                if (!double.IsNaN(gain)) advantage += gain;
                (persists[at], seen[at]) = (advantage > 0, double.IsNaN(targets[at]) ? double.NaN : value);
            }

            double[] errors = Errors = new SmoothedSeries(seen, plan.Smoothing with { LogScale = 0 }).Errors;
            // The rounding errors of a constant or purely seasonal column would get a huge slope.
            for (int at = 0; at < length; at++)
            {
                if (Math.Abs(errors[at]) <= 1e-9 * (Math.Abs(seen[at]) + Reaches[at])) errors[at] = 0;
            }
        }

        public EffectTerm Term { get; }

        public double[] Values { get; }

        public double[] Errors { get; }

        public double[] Reaches { get; }

        /// <summary>The series' difference from the shared slope.</summary>
        public double[] OwnSlopes { get; }

        // A price stays as it was, whereas a holiday ends.
        public double ValueIn(ForecastCase forecast) =>
            forecast.Reads(Term.Column) && cells[forecast.Origin + forecast.Step] is var cell and not double.NaN ? Term.ValueOf(cell)
            : persists[forecast.Origin] ? Values[forecast.Origin]
            : Typical(forecast.Origin, forecast.Step);

        public double EffectOf(double value, int origin, double size)
        {
            double distance = value - centers[origin], shared = Extrapolation * Term.Reach, own = Extrapolation * Reaches[origin];
            return double.IsNaN(distance) ? 0
                : (Term.Slope * size * Math.Clamp(distance, -shared, shared)) + (OwnSlopes[origin] * Math.Clamp(distance, -own, own));
        }

        // The median of the latest values at the same place in the season.
        private double Typical(int origin, int step)
        {
            Span<double> latest = stackalloc double[Repeats];
            int count = 0;
            for (int at = SmoothedSeries.SameSeason(origin, step, season); at >= 0 && count < Repeats; at -= season)
            {
                latest[count++] = Values[at];
            }

            latest[..count].Sort();
            return count < Repeats - 2 || double.IsNaN(latest[count / 2]) ? Term.Usual ?? Values[origin] : latest[count / 2];
        }
    }
}
