using Skein.Data;
using Skein.Data.Migrations;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Tuning.Space;

/// <summary>Finds options that change what a study's metric measures, so that the trial with the easiest test would win.</summary>
internal static class Comparability
{
    private const string Rows = "decides which rows are held out", Tokens = "decides which tokens the loss is averaged over";
    private const string Tokenizer = $"has a tokenizer that {Tokens}";
    private const string OfDefaults = "decides the defaults of --vocabulary and --context";

    private static readonly (string Effect, string[] Options)[] Questions =
    [
        (Rows, ["--group-column", "--time-column", "--folds", "--local-data", "--skip-bad-rows", .. TableOptions.Flags]),
        ("decides what is predicted", ["--horizon", "--frequency", "--per-period", "--user-column", "--item-column", "--positive"]),
        ("decides what a forecast may know about the future", ["--known-columns"]),
        ("decides which images are scored", ["--image-column"]),
        ("decides what counts as an anomaly", ["--false-alarm-rate"]),
    ];

    // Without a target, the loss is that of the inputs themselves.
    private static readonly string[] OfInputs = ["--ignore", "--column", "--window", "--init-from"];

    /// <summary>Returns a message about the first such option, or about a task that cannot be tuned; otherwise null.</summary>
    public static string? FindProblem(IReadOnlyList<ValidatedJob> jobs)
    {
        if (FindDifference(jobs) is { } difference)
        {
            return $"--space gives the trials different values of {difference}, so their results are not comparable: use one value for "
                + "all trials";
        }

        return jobs.Select(static job => job.Task.TuningProblem).OfType<string>().FirstOrDefault();
    }

    /// <summary>Names that option and its effect, as in <c>--seed, which decides which rows are held out</c>; or null.</summary>
    public static string? FindDifference(IReadOnlyList<ValidatedJob> jobs) => jobs.SelectMany(Conditions)
        .GroupBy(static condition => (condition.Option, condition.Effect), static condition => condition.Value)
        .Where(static values => values.Distinct().Count() > 1)
        .Select(static values => $"{values.Key.Option}, which {values.Key.Effect}")
        .FirstOrDefault();

    private static IEnumerable<(string Option, string Effect, object? Value)> Conditions(ValidatedJob job)
    {
        JobSpec spec = job.Spec;
        foreach ((string effect, string[] options) in Questions)
        {
            foreach (string option in options) yield return (option, effect, Format(option, spec));
        }

        yield return ("--init-from", "decides the target", spec.Target);
        if (job.Task.Traits.Metrics.Contains(TaskMetric.Loss))
        {
            yield return ("--model", "has a loss of its own", job.Task.Name);
            foreach (string option in OfInputs) yield return (option, "decides what the loss is computed from", Format(option, spec));
        }

        // A built-in dataset's held-out samples depend on no option, and neither does the end of a text, which some runs hold out.
        bool drawsRows = DataRules.Of(job) is { } version && (job.Network?.Language is null || new DataRuleSet(version).SharesHoldOut);
        if (drawsRows) yield return ("--seed", Rows, spec.Seed ?? 0);

        if (job.Network?.Language is { } language)
        {
            // The resolved values, because each model has its own defaults.
            yield return ("--text", Tokens, language.TextFile);
            yield return ("--tokenizer", Tokens, language.Tokenizer);
            yield return ("--context", Tokens, language.Context);
            yield return ("--model", Tokenizer, language.Tokenizer);
            yield return ("--vocabulary", Tokens, spec.Vocabulary);
            bool followsSize = job is { HasOwnData: true, Spec.InitFrom: null }
                && spec is { Context: null } or { Tokenizer: null, Vocabulary: null };
            if (!followsSize) yield break;
            yield return ("--model", OfDefaults, job.Model);
            yield return ("--model-size", OfDefaults, spec.ModelSize);
            if (spec is { ModelSize: null } or { Context: null }) yield return ("--tokens", OfDefaults, spec.Tokens);
            yield break;
        }

        if (!DataChoice.NamesData(spec)) yield break;
        string[] reading = spec.SkipBadRows ? ["--ignore", "--column"] : [];
        foreach (string option in reading) yield return (option, Rows, Format(option, spec));
        yield return ("--column", "sets the type of the target",
            spec.Columns?.LastOrDefault(column => column.StartsWith($"{spec.Target}:", StringComparison.OrdinalIgnoreCase)));
        if (spec.Target is null && PretrainedChoice.PathOf(spec) is { } model && Path.Combine(model, "tokenizer.json") is var file
            && File.Exists(file))
        {
            yield return ("--model", Tokenizer, ModelFiles.Sha256(file));
            yield return ("--context", Tokens, spec.Context);
            yield return ("--chat-template", Tokens, spec.ChatTemplate);
        }
    }

    private static string Format(string option, JobSpec spec) => string.Join(' ', JobOption.Get(option).ToArguments(spec));
}
