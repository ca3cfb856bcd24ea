using System.Text.Json;
using Skein.Core.Runs;

namespace Skein.Hosting.Observability;

/// <summary>Repeats a finished run's warning that its training has failed. Only the run knows the score of guessing.</summary>
internal static class OutcomeChecks
{
    /// <summary>The words with which the second part of such a warning starts, after a semicolon.</summary>
    public const string LikelyCause = "the likely cause is ";

    public static Finding? Find(RunRecord run)
    {
        JsonElement summary = RunReader.ReadObject(run.Directory, RunFiles.Summary);
        if (!summary.TryGetProperty("notices", out JsonElement notices) || notices.ValueKind != JsonValueKind.Array) return null;
        foreach (JsonElement notice in notices.EnumerateArray().Where(static notice => notice.ValueKind == JsonValueKind.Object))
        {
            string? code = notice.Text("code");
            if (code is not (TrendChecks.DivergingLoss or "at-chance" or "overconfident")) continue;
            string[]? parts = notice.Text("text")?.Split($"; {LikelyCause}", 2);
            if (parts is [var evidence, var cause]) return new Finding(code, evidence, LikelyCause + cause);
        }

        return null;
    }

    /// <summary>Adds the run's lossy methods, if it has any, to the usual remedy for a loss that grows.</summary>
    public static string AddLossyMethods(RunRecord run, string remedy) =>
        run.Methods.BlameLossyMethods() is { } blame ? $"{remedy}; the cause may also be {blame}" : remedy;
}
