namespace Skein.Federated.Server.Migrations;

/// <summary>
/// Early releases accounted <see cref="PrivacyScope.Updates"/> at half its sensitivity. They thus stored too small an epsilon, and derived
/// half as much noise from a budget. Such a run resumes with the corrected epsilon and noise.
/// </summary>
internal static class HalvedSensitivity
{
    /// <summary>Returns the noise that such a release derived from the same budget; null if the privacy is not affected.</summary>
    public static double? FindNoise(DifferentialPrivacy? privacy) =>
        privacy is ClientPrivacy { IsLocal: true, Budget: < double.PositiveInfinity } ? privacy.NoiseMultiplier / 2 : null;

    /// <summary>Returns the state with the true epsilon of each round.</summary>
    public static TrainingState WithCorrectEpsilons(TrainingState state)
    {
        // Archived rounds were corrected before.
        if (state.Archived > 0) return state;
        RoundPrivacy[] stored =
            [.. state.Recent.Select(static record => record.Round.Privacy).Append(state.Open?.Privacy).OfType<RoundPrivacy>()];
        if (stored is not [{ Scope: PrivacyScope.Updates }, ..]) return state;
        IReadOnlyList<RoundPrivacy> correct = RoundPrivacy.Recompute(stored);
        return state with
        {
            Recent = [.. state.Recent.Zip(correct, static (one, privacy) => one with { Round = one.Round with { Privacy = privacy } })],
            Open = state.Open is null ? null : state.Open with { Privacy = correct[^1] },
        };
    }
}
