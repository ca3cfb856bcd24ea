using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data.Texts;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Jobs;

/// <summary>Recognizes a <c>--model</c> that names pretrained weights, and creates the workload that fine-tunes a transformer.</summary>
internal static class PretrainedChoice
{
    /// <summary>Returns the absolute path that <c>--model</c> names, or null if it is the name of a built-in model.</summary>
    /// <exception cref="UsageException">It is a URL.</exception>
    public static string? PathOf(JobSpec spec) => spec.Model is not null && DataChoice.NamesData(spec) ? PathOf(spec.Model) : null;

    /// <inheritdoc cref="PathOf(JobSpec)"/>
    public static string? PathOf(string? model)
    {
        if (model is null) return null;
        // A folder named like a built-in model, such as gpt2, counts only if it has a model in it.
        if (!model.AsSpan().ContainsAny("./\\") && !HoldsModel(model)) return null;
        string path = Usage.Of(() => Absolute(LocalPath.Checked(model, "--model"))), ofRun = Path.Combine(path, ModelFolder.Name);
        return File.Exists(Path.Combine(ofRun, ModelFolder.DescriptionFile)) ? ofRun : path;
    }

    /// <summary>Checks the model and the options, and returns a workload that has not read its data yet.</summary>
    /// <exception cref="UsageException">The model cannot be loaded, or an option does not apply to it.</exception>
    public static Workload Of(JobSpec spec, string folder)
    {
        if (spec.RunDirectory is [_, ..] run && Absolute(Path.Combine(run, ModelFolder.Name)) == folder)
        {
            throw new UsageException($"the run would overwrite {folder}, the model that it starts from: choose another --run-dir");
        }

        // A missing folder is reported as the user wrote it.
        PretrainedModel model = Opening(() => PretrainedModel.Open(Path.Exists(folder) ? folder : spec.Model!));
        bool isClassifier = model.Family == ModelFamily.Bert;
        string[] refused = isClassifier ? ["--text", "--tokenizer"] : ["--text", "--tokenizer", "--target", "--ignore", "--column"];
        string? given = refused.FirstOrDefault(spec.Has)
            ?? (spec.Task is { } task && (task == ModelTasks.LanguageModel) == isClassifier ? $"--task {task}" : null);
        if (given is not null)
        {
            throw new UsageException($"{given} does not apply to {folder}: " + (isClassifier
                ? "BERT learns to predict the --target of a text column, with its own tokenizer"
                : $"a {model.ModelType} model learns from text, prompts and completions, or messages; to classify text, use a BERT model"));
        }

        if (isClassifier && spec.SequenceParallel) throw new UsageException("--sequence-parallel does not work with BERT: remove it");
        var options = new FineTuningOptions
        {
            Context = spec.Context,
            ForLora = spec.Lora is not null,
            HasFixedLength = spec.SequenceParallel || spec.Strategy == MeshTraining.Pipeline
                || (spec.Mesh is { } mesh && Training.MeshShape.Parse(mesh)[Training.MeshShape.Pipeline] > 1),
            // Moving a model to another device needs its weights.
            DefersWeights = spec is { Strategy: MeshTraining.Sharded or MeshTraining.Pipeline or MeshTraining.Mesh, Device: null or "cpu" },
        };
        if (isClassifier)
        {
            return FineTuningWorkload.ForClassifier(
                model, DataChoice.Preparing(spec, static (table, task) => new PreparedTexts(table, task)), options);
        }

        var data = new LanguageData(spec.Workload!)
        {
            TestData = spec.TestData,
            ValidationSplit = spec.ValidationSplit,
            Seed = spec.Seed ?? 0,
            Table = DataChoice.ReadingOptions(spec),
        };
        return FineTuningWorkload.ForLanguageModel(model, data, options);
    }

    /// <summary>Runs <paramref name="open"/>, and reports a missing or bad model as bad usage.</summary>
    public static T Opening<T>(Func<T> open)
    {
        try
        {
            return open();
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException or NotSupportedException)
        {
            throw new UsageException(error.Message);
        }
    }

    private static bool HoldsModel(string folder) => File.Exists(Path.Combine(folder, RunFiles.Job))
        // Run directories are often named after the built-in model that they trained.
        ? File.Exists(Path.Combine(folder, ModelFolder.Name, "config.json"))
        : Directory.Exists(folder) && Directory.EnumerateFiles(folder)
            .Any(static file => Path.GetExtension(file) is ".pth" or ".safetensors" or ".bin");

    private static string Absolute(string path) => Path.TrimEndingDirectorySeparator(Path.GetFullPath(path));
}
