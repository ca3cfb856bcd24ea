using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Workloads;

namespace Skein.Jobs;

/// <summary>Recognizes a <c>--model</c> that names pretrained weights.</summary>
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

    private static bool HoldsModel(string folder) => File.Exists(Path.Combine(folder, RunFiles.Job))
        // Run directories are often named after the built-in model that they trained.
        ? File.Exists(Path.Combine(folder, ModelFolder.Name, "config.json"))
        : Directory.Exists(folder) && Directory.EnumerateFiles(folder)
            .Any(static file => Path.GetExtension(file) is ".pth" or ".safetensors" or ".bin");

    private static string Absolute(string path) => Path.TrimEndingDirectorySeparator(Path.GetFullPath(path));
}
