using Skein.Data;
using Skein.Training.Checkpointing;

namespace Skein.Jobs.Tuning;

/// <summary>Finds options that change what a study's metric measures, so that the trial with the easiest test would win.</summary>
internal static class Comparability
{
    private const string Rows = "decides which rows are held out", Tokens = "decides which tokens the loss is averaged over";

    /// <summary>Returns a message about the first such option in which the jobs differ; null if their values can be compared.</summary>
    public static string? FindProblem(IReadOnlyList<TrainOptions> jobs) => jobs.SelectMany(Conditions)
        .GroupBy(static condition => (condition.Option, condition.Effect), static condition => condition.Value)
        .Where(static values => values.Distinct().Count() > 1)
        .Select(static values =>
            $"--space gives the trials different values of {values.Key.Option}, which {values.Key.Effect}, so their results are not "
            + "comparable: use one value for all trials")
        .FirstOrDefault();

    private static IEnumerable<(string Option, string Effect, object? Value)> Conditions(TrainOptions job)
    {
        JobSpec spec = job.Spec;
        if (job.Network?.Language is { } language)
        {
            // The resolved values, because each model has its own defaults.
            yield return ("--text", Tokens, language.TextFile);
            yield return ("--tokenizer", Tokens, language.Tokenizer);
            yield return ("--context", Tokens, language.Context);
            yield break;
        }

        // A workload's held-out samples depend on no option.
        if (!DataChoice.NamesData(spec)) yield break;
        yield return ("--seed", Rows, spec.Seed ?? 0);
        string[] reading = ["--skip-bad-rows", .. TableOptions.Flags, .. spec.SkipBadRows ? ["--ignore", "--column"] : (string[])[]];
        foreach (string option in reading) yield return (option, Rows, string.Join(' ', JobOption.Get(option).ToArguments(spec)));
        yield return ("--column", "sets the type of the target",
            spec.Columns?.LastOrDefault(column => column.StartsWith($"{spec.Target}:", StringComparison.OrdinalIgnoreCase)));
        if (spec.Target is null && PretrainedChoice.PathOf(spec) is { } model && Path.Combine(model, "tokenizer.json") is var file
            && File.Exists(file))
        {
            yield return ("--model", $"has a tokenizer that {Tokens}", ModelFiles.Sha256(file));
            yield return ("--context", Tokens, spec.Context);
            yield return ("--chat-template", Tokens, spec.ChatTemplate);
        }
    }
}
