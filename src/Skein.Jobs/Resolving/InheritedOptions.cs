using System.Globalization;
using System.Text.Json;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Resolving;

/// <summary>Gives a job with <c>--init-from</c> the options that its initial model fixes.</summary>
internal static class InheritedOptions
{
    /// <summary>Returns the job with those options set. Applying it again changes nothing.</summary>
    /// <exception cref="UsageException">The model is missing or cannot be retrained, or an option contradicts it.</exception>
    public static JobSpec Apply(JobSpec spec) => PretrainedChoice.Opening(() =>
    {
        if (spec.InitFrom is null) return RefuseAsPretrained(spec);
        if (!DataChoice.NamesData(spec)) throw new UsageException("--init-from needs your own data: name a file, such as ./march.csv");
        var initial = InitialModel.Open(ModelFolder.Find(spec.InitFrom));
        PretrainedChoice.CheckKept(initial.Folder, spec.RunDirectory);
        try
        {
            return WithSplit(WithWindow(WithFixed(spec, initial), initial), TaskOptions.OfRun(initial.Folder));
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{spec.InitFrom} is damaged: {error.Message}", error);
        }
    });

    private static JobSpec WithFixed(JobSpec spec, InitialModel initial)
    {
        IReadOnlyDictionary<string, object?> options = TaskRegistry.Of(initial.Description).OptionsFixedBy(initial)
            ?? throw new UsageException(
                $"--init-from cannot start from {spec.InitFrom}, a model of '{initial.Description.Architecture.Workload}': pass a model "
                + "that was trained on your own data, or continue a checkpoint with --resume-from");
        JobSpec filled = spec;
        foreach ((string name, object? kept) in options)
        {
            string value = Convert.ToString(kept, CultureInfo.InvariantCulture) ?? "";
            if (JobOption.Get(name).TextIn(spec) is { } given && !Agrees(name, given, value, initial))
            {
                throw new UsageException(
                    $"{name} {given} contradicts --init-from {spec.InitFrom}, which has {(kept is null ? "none" : value)}: remove {name}");
            }

            filled = filled.With(name, kept);
        }

        return filled;
    }

    // The model's inputs were computed from these rows of these series.
    private static JobSpec WithWindow(JobSpec spec, InitialModel initial)
    {
        SeriesWindow? window = TableReading.Of(initial.Description.Preprocessing)?.Window;
        if (spec.Window is { } given && given != window?.Rows)
        {
            throw new UsageException(
                $"--window {given} contradicts --init-from {spec.InitFrom}, which has {(object?)window?.Rows ?? "none"}: remove --window");
        }

        if (window is null) return spec;
        return spec with
        {
            Window = window.Rows,
            GroupColumn = spec.GroupColumn ?? window.GroupColumn,
            TimeColumn = spec.TimeColumn ?? window.TimeColumn?.Name,
        };
    }

    // Rows that needed a split by group or time need one next month too.
    private static JobSpec WithSplit(JobSpec spec, TaskOptions earlier) => spec is { GroupColumn: null, TimeColumn: null, TestData: null }
        ? spec with { GroupColumn = earlier.GroupColumn, TimeColumn = earlier.TimeColumn }
        : spec;

    private static string? BaseOf(ModelDescription description) => TaskRegistry.Of(description).BaseOf(description);

    // The command of a fine-tuning run may be repeated with its original --model.
    private static bool Agrees(string option, string given, string kept, InitialModel initial) => given == kept || option switch
    {
        "--target" or "--group-column" or "--time-column" => NameLookup.Simplify(given) == NameLookup.Simplify(kept),
        "--model" => PretrainedChoice.PathOf(given) is { } path && (path == kept || path == BaseOf(initial.Description)),
        _ => false,
    };

    // Only a fine-tuned transformer's weights mean the same under newly fitted preprocessing.
    private static JobSpec RefuseAsPretrained(JobSpec spec) =>
        PretrainedChoice.PathOf(spec) is { } folder && File.Exists(Path.Combine(folder, ModelFolder.DescriptionFile))
        && BaseOf(ModelFolder.Describe(folder)) is null
            ? throw new UsageException($"--model {spec.Model} is a trained model with preprocessing of its own: pass it as --init-from")
            : spec;
}
