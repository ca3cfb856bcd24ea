using Skein.Collectives.Files;

namespace Skein.Jobs;

/// <summary>Recognizes a <c>--model</c> that names pretrained weights.</summary>
internal static class PretrainedChoice
{
    /// <summary>Returns the absolute path that <c>--model</c> names, or null if it is the name of a built-in model.</summary>
    /// <exception cref="UsageException">It is a URL.</exception>
    public static string? PathOf(JobSpec spec)
    {
        if (spec.Model is not { } model || !DataChoice.NamesData(spec)) return null;
        // A folder named like a built-in model, such as gpt2, counts only if it has a model in it.
        bool isPath = model.AsSpan().ContainsAny("./\\") || File.Exists(Path.Combine(model, "config.json"))
            || (Directory.Exists(model) && Directory.EnumerateFiles(model).Any(static file => Path.GetExtension(file) is ".pth" or ".safetensors"));
        return isPath ? Usage.Of(() => Path.TrimEndingDirectorySeparator(Path.GetFullPath(LocalPath.Checked(model, "--model")))) : null;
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
}
