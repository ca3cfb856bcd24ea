namespace Skein.Training.Telemetry;

/// <summary>
/// Decides which steps share a line, so that a rank writes less than 50 MB in any hour. Every step has its own line until an initial
/// allowance is used up; after that, a line is written whenever the budget has refilled. A separate reserve gives unusual steps their own
/// lines. Not thread-safe.
/// </summary>
/// <remarks>A step is unusual if it has an evaluation, a checkpoint, a NaN loss, or a spike in its loss or its duration.</remarks>
/// <param name="written">The size of the file that is continued, so that a restart does not renew the initial allowance.</param>
internal sealed class StepAggregator(long written)
{
    // About 10,000 steps, then 32 MB an hour.
    private const double Burst = 8e6;
    private const double BytesPerSecond = 9000;

    // 5 MB an hour.
    private const double ReserveBurst = 250e3;
    private const double ReserveBytesPerSecond = 1500;

    private const double LossSpike = 2;
    private const double TimeSpike = 4;
    private const double PeakDecay = 0.99;

    private readonly TokenBucket regular = new(Burst, BytesPerSecond, Math.Max(ReserveBurst, Burst - written));
    private readonly TokenBucket reserve = new(ReserveBurst, ReserveBytesPerSecond, ReserveBurst);
    private double peakLoss;
    private double peakSeconds;
    private bool hasSeenNonFinite;

    /// <summary>Returns whether the budget allows a line now.</summary>
    public bool AllowsLine(TimeSpan now) => regular.HasTokens(now);

    /// <summary>Returns whether a step should have its own line although the budget is used up. Call it once for every step.</summary>
    /// <param name="step">The step.</param>
    /// <param name="hasEvaluation">Whether its line carries an evaluation.</param>
    /// <param name="now">The time at which it ended.</param>
    public bool SinglesOut(in StepInfo step, bool hasEvaluation, TimeSpan now)
    {
        bool isNonFinite = !float.IsFinite(step.Loss) || !step.OwnLossIsFinite, isFirst = isNonFinite && !hasSeenNonFinite;
        hasSeenNonFinite |= isNonFinite;
        bool isSpike = Exceeds(ref peakLoss, Math.Max(Math.Abs(step.Loss), Math.Abs(step.OwnLoss ?? 0)), LossSpike);
        bool isStall = Exceeds(ref peakSeconds, step.Phases.Total.TotalSeconds, TimeSpike);
        // A run resumes after a checkpoint, and needs the lines up to there.
        bool isUnusual = isNonFinite || isSpike || isStall || hasEvaluation || step.Phases.Checkpoint > TimeSpan.Zero;
        return isFirst || (isUnusual && reserve.HasTokens(now));
    }

    /// <summary>Charges the bytes of a line, in all files.</summary>
    public void Spend(int bytes, bool fromReserve) => (fromReserve ? reserve : regular).Spend(bytes);

    private static bool Exceeds(ref double peak, double value, double factor)
    {
        if (!double.IsFinite(value)) return false;
        bool exceeds = value > factor * peak;
        peak = Math.Max(value, PeakDecay * peak);
        return exceeds;
    }

    // It may go into debt, because a line's size is known only once it has been formatted.
    private sealed class TokenBucket(double capacity, double perSecond, double tokens)
    {
        private TimeSpan filled;

        public bool HasTokens(TimeSpan now)
        {
            if (now > filled) (tokens, filled) = (Math.Min(capacity, tokens + ((now - filled).TotalSeconds * perSecond)), now);
            return tokens > 0;
        }

        public void Spend(int bytes) => tokens -= bytes;
    }
}
