namespace Skein.Data.Preprocessing;

/// <summary>
/// Maps a network's log-odds of the positive class to calibrated ones (Platt 1999, "Probabilistic outputs for support vector machines").
/// The scale is above 0, so the ranking of the rows stays the same.
/// </summary>
/// <param name="Scale">Multiplies the log-odds.</param>
/// <param name="Intercept">Is added to the product.</param>
internal sealed record LogOddsCalibration(float Scale, float Intercept)
{
    internal bool IsValid => Scale > 0 && float.IsFinite(Scale) && float.IsFinite(Intercept);

    /// <summary>Returns the calibrated probability of the network's log-odds.</summary>
    public double ToProbability(double logOdds) => 1 / (1 + Math.Exp(-((Scale * logOdds) + Intercept)));

    /// <summary>Returns the network's log-odds that become these calibrated ones.</summary>
    public float Invert(float logOdds) => (logOdds - Intercept) / Scale;

    /// <summary>Calibrates the two logits of one row, in place.</summary>
    public void Apply(Span<float> logits, int positive)
    {
        foreach (ref float logit in logits) logit *= Scale;
        logits[positive] += Intercept;
    }
}
