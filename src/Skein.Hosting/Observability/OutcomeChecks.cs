using System.Text.Json;

namespace Skein.Hosting.Observability;

/// <summary>Repeats a finished run's warning or verdict that its training has failed. Only the run knows the score of guessing.</summary>
internal static class OutcomeChecks
{
    /// <summary>The words before the second of two remedies.</summary>
    public const string Otherwise = "if that does not help,";

    private const string Overconfident = "overconfident";

    // A loss has stalled if its last tenth is not this much below its first, after so many lines.
    private const double MinFall = 0.02;
    private const int FewestLines = 200;

    public static Finding? Find(RunRecord run)
    {
        JsonElement summary = RunReader.ReadObject(run.Directory, RunFiles.Summary);
        if (!summary.TryGetProperty("notices", out JsonElement notices) || notices.ValueKind != JsonValueKind.Array) return null;
        foreach (JsonElement notice in notices.EnumerateArray().Where(static notice => notice.ValueKind == JsonValueKind.Object))
        {
            string? code = notice.Text("code");
            if (code is not (LossChecks.DivergingLoss or "at-chance" or "finds-nothing")) continue;
            if (notice.Text("text")?.Split("; ", 2) is [var evidence, var advice]) return new Finding(code, evidence, advice);
        }

        JsonElement verdict = summary.Object("verdict");
        if (verdict.Text("outcome") != Overconfident) return null;
        const string Remedy = "compare with a run with the default options, or add training data that resembles the held-out data";
        return new Finding(Overconfident, Notice.Printable(verdict.Text("text") ?? ""), Remedy);
    }

    /// <summary>Returns a note if the loss of a run without a baseline, such as a live one, has not fallen; otherwise null.</summary>
    public static string? DescribeStall(RunRecord run)
    {
        JsonElement summary = RunReader.ReadObject(run.Directory, RunFiles.Summary);
        bool hasBaseline = summary.Number("guessing_loss") is not null || summary.Object("baseline_metrics").GetPropertyCount() > 0;
        if (hasBaseline || run.Losses is not [{ Step: 1 }, ..]) return null;
        double[] losses = [.. run.Losses.Select(static point => point.Value).Where(static loss => loss > 0)];
        if (losses.Length < FewestLines) return null;
        int tenth = losses.Length / 10;
        double first = Median(losses[..tenth]);
        double last = Median(losses[^tenth..]);
        // A fit may also converge within its first tenth.
        if (last < (1 - MinFall) * Math.Max(first, losses[0])) return null;
        return $"the loss began near {first:g3} and is still {last:g3}: check the data and the learning rate";

        static double Median(double[] values) => values.Order().ElementAt(values.Length / 2);
    }

    /// <summary>Returns a note if a finished federation has no test score, as under differential privacy; otherwise null.</summary>
    public static string? DescribeMissingScore(RunRecord run)
    {
        JsonElement summary = RunReader.ReadObject(run.Directory, RunFiles.Summary);
        bool isUnscored = run.Rounds.Count > 0 && summary.Number("rounds") > 0 && summary.Number("test_loss") is null;
        if (!isUnscored) return null;
        string means = summary.TryGetProperty("weights_file", out _) ? "in its program, after the loop" : "with --compare";
        return $"the run has no test score, so its model was not judged: each site can measure it {means}";
    }

    /// <summary>Returns the remedy for a loss that has grown or become NaN.</summary>
    public static string AdviseOnInstability(RunRecord run)
    {
        string remedy = "lower the learning rate, or clip gradients";
        return run.Methods.AdviseOnLossyMethods() is { } lossy ? $"{remedy}; {Otherwise} {lossy}" : remedy;
    }
}
