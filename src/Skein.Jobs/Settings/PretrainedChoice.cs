using Skein.Workloads.Language;
using Skein.Workloads.Trained;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Jobs.Settings;

/// <summary>Recognizes a <c>--model</c> that names pretrained weights.</summary>
internal static class PretrainedChoice
{
    /// <summary>Returns the absolute path that <c>--model</c> names, or null if it is the name of a built-in model.</summary>
    /// <exception cref="UsageException">It is a URL.</exception>
    public static string? PathOf(JobSpec spec) =>
        spec.Model is not null && DataChoice.NamesData(spec) ? PathOf(spec.Model, spec.Task) : null;

    /// <inheritdoc cref="PathOf(JobSpec)"/>
    public static string? PathOf(string? model, string? task = null)
    {
        if (model is null) return null;
        if (!model.AsSpan().ContainsAny("./\\") && (!DescribesModel(model) || TaskRegistry.HasModel(model, task))) return null;
        string path = Usage.Of(() => Absolute(LocalPath.Checked(model, "--model"))), ofRun = Path.Combine(path, ModelFolder.Name);
        if (CheckpointModel.IsAt(path)) return Opening(() => ModelFolder.Find(path));
        return File.Exists(Path.Combine(ofRun, ModelFolder.DescriptionFile)) ? ofRun : path;
    }

    /// <summary>Returns the job with an absolute path, if its <c>--tokenizer</c> is one.</summary>
    public static JobSpec LocateTokenizer(JobSpec spec) =>
        Path.Exists(spec.Tokenizer) && !TextTokenizer.Names.Contains(spec.Tokenizer)
            ? spec with { Tokenizer = Absolute(spec.Tokenizer) }
            : spec;

    /// <summary>Notes a folder of pretrained weights that has the name of the job's built-in model.</summary>
    public static void NoteUnusedFolder(JobSpec spec)
    {
        if (spec.Model is not { } model || !TaskRegistry.HasModel(model, spec.Task) || !HoldsModel(model)) return;
        if (File.Exists(Path.Combine(model, ModelFolder.DescriptionFile))) return;
        NoticeLog.Raise(NoticeCode.ModelChoice, $"--model {model} is the built-in model; for the weights in that folder, pass ./{model}");
    }

    /// <exception cref="UsageException">A run in this directory would replace the pretrained model.</exception>
    public static void CheckKept(string? pretrained, string? run)
    {
        if (run is not [_, ..] || Absolute(Path.Combine(run, ModelFolder.Name)) != pretrained) return;
        throw new UsageException($"the run would overwrite {pretrained}, the model that it starts from: choose another --run-dir");
    }

    /// <summary>Runs <paramref name="open"/>, and reports a bad option, or a missing or bad model or file, as bad usage.</summary>
    public static T Opening<T>(Func<T> open) => Usage.Refusing(
        static error => error is InvalidDataException or IOException or UnauthorizedAccessException or NotSupportedException,
        () => Usage.Of(open));

    // A run of any kind has a config.json, as has a model without weights. Opening either one says why it cannot be fine-tuned.
    private static bool DescribesModel(string folder) => HoldsModel(folder) || File.Exists(Path.Combine(folder, "config.json"));

    private static bool HoldsModel(string folder) => File.Exists(Path.Combine(folder, RunFiles.Job))
        ? File.Exists(Path.Combine(folder, ModelFolder.Name, "config.json"))
        : Directory.Exists(folder) && Directory.EnumerateFiles(folder)
            .Any(static file => Path.GetExtension(file) is ".pth" or ".safetensors" or ".bin");

    private static string Absolute(string path) => Path.TrimEndingDirectorySeparator(Path.GetFullPath(path));
}
