using Skein.Core.Platform;
using Skein.Jobs.Results.Outcome;

namespace Skein.Jobs.Workers;

/// <summary>
/// Guards a run directory whose model has beaten its baseline. The new model is written to a staging folder, and replaces that one only if
/// its training has not failed. Otherwise it goes to <see cref="RunFiles.RejectedFolder"/>. Only rank 0 uses it.
/// </summary>
/// <remarks>
/// A score that is merely worse is no failure, because it may be noise or harder data. A found leak may be a false alarm, so a model that
/// wins on a random split counts as working, whatever it scores on new groups or later rows.
/// </remarks>
internal sealed class ModelGate
{
    // Temporary files are not uploaded to a bucket.
    private const string StagingName = "candidate.tmp";

    private readonly string directory;
    private readonly BaselineVerdict earlier;

    // Whether the earlier model has won only on a random split, in which its run found a leak.
    private readonly bool mayOweWinToLeak;

    private ModelGate(string directory, TrainSummary summary)
    {
        this.directory = directory;
        earlier = SelectVerdict(summary)!;
        mayOweWinToLeak = summary is { RandomSplitVerdict: not null, Verdict.Outcome: not "better" };
    }

    /// <summary>The folder to write the new model to.</summary>
    public string Candidate => Path.Combine(Staging, ModelFolder.Name);

    private string Staging => Path.Combine(directory, StagingName);

    /// <summary>Returns the gate of a directory that a run has taken over; null if it has no model that is known to work.</summary>
    public static ModelGate? Open(string directory)
    {
        // A job that was killed while it saved may have left a model there.
        DiscardStaging(directory);
        if (!File.Exists(Path.Combine(directory, ModelFolder.Name, ModelFolder.DescriptionFile))) return null;
        TrainSummary? summary = TrainSummary.ReadFile(Path.Combine(directory, RunFiles.PreviousSummary));
        return summary is not null && IsKnownToWork(summary) ? new(directory, summary) : null;
    }

    /// <summary>Returns the warning for which a new model must not replace the earlier one; null if it may.</summary>
    public Notice? FindObjection(TrainSummary summary)
    {
        // A user who names the group or the time has confirmed that leak.
        bool confirmsLeak = mayOweWinToLeak && summary is { RandomSplitVerdict: null, Validation.Kind: "group" or "time" };
        if (confirmsLeak) return summary.Notices.FirstOrDefault(static notice => notice.Kind == NoticeCode.DivergingLoss);

        BaselineVerdict? verdict = SelectVerdict(summary);
        if (FindFailure(summary) is { } failure) return failure.Kind == NoticeCode.AtChance && IsWithinNoise(verdict) ? null : failure;
        return summary.PausedAt is null && IsLuckyAtBest(verdict) ? new(NoticeCode.AtChance, verdict!.Text.TrimEnd('.')) : null;
    }

    /// <summary>Moves the new model into a run's folder, in place of any model there.</summary>
    public void MoveTo(string run)
    {
        ModelFolder.Move(Candidate, Path.Combine(run, ModelFolder.Name));
        DiscardStaging(directory);
    }

    /// <summary>Describes a rejection.</summary>
    /// <param name="objection">The result of <see cref="FindObjection"/>.</param>
    /// <param name="url">The run's place in a bucket; null for a local run.</param>
    public string Explain(Notice objection, string? url)
    {
        return $"{objection.Text}. {Locate(ModelFolder.Name)} therefore keeps its model, which beat its baseline. The new model is in "
            + $"{Locate(RunFiles.RejectedFolder)}: use it from there, or train in another --run-dir";

        string Locate(string name) => url is null ? Path.Combine(directory, name) : $"{url}/{name}";
    }

    private static void DiscardStaging(string directory)
    {
        string staging = Path.Combine(directory, StagingName);
        if (Directory.Exists(staging)) SystemFiles.Current.DiscardDirectory(staging);
    }

    private static BaselineVerdict? SelectVerdict(TrainSummary summary) => summary.RandomSplitVerdict ?? summary.Verdict;

    // The warnings about the score then concern other rows.
    private static bool WinsOnRandomFit(TrainSummary summary) =>
        summary is { RandomSplitMetrics: { } metrics, RandomSplitVerdict.Outcome: "better" }
        && !FindsNothing(summary with { TestMetrics = metrics });

    private static bool FindsNothing(TrainSummary summary) =>
        new OutcomeEvidence(summary, guessing: null).WarnOfNothingFound(OutcomeEvidence.CheckInputs) is not null;

    private static Notice? FindFailure(TrainSummary summary) => summary.Notices.FirstOrDefault(notice =>
        notice.Kind == NoticeCode.DivergingLoss
        || (notice.Kind is NoticeCode.AtChance or NoticeCode.FindsNothing && !WinsOnRandomFit(summary)));

    private static bool IsKnownToWork(TrainSummary summary)
    {
        // A language model's score has no interval.
        bool beatsBaseline = SelectVerdict(summary) is { Outcome: "better" } or { Outcome: "unclear", GainInterval: null };
        // A paused run's model is only a stage of its own training.
        if (!beatsBaseline || summary.PausedAt is not null || FindFailure(summary) is not null) return false;
        // A short run has no warning, even if it finds nothing.
        return WinsOnRandomFit(summary) || !FindsNothing(summary);
    }

    // On few test rows, noise often scores well enough to escape the warning.
    private bool IsLuckyAtBest(BaselineVerdict? verdict) =>
        verdict is { GainInterval: [<= 0, var high] } && verdict.Metric == earlier.Metric && high < earlier.GainInterval?[0];

    // A weak signal is just above chance on one night, and just below on the next.
    private bool IsWithinNoise(BaselineVerdict? verdict) =>
        verdict is { GainInterval: [_, var high] } && verdict.Metric == earlier.Metric && high >= earlier.Gain;
}
