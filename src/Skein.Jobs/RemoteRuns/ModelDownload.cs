using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.RemoteRuns;

/// <summary>Downloads one whole model of a run directory or model folder, even while a job replaces it.</summary>
internal static class ModelDownload
{
    // One replacement changes the choice of objects three times at most.
    private const int MaxAttempts = 10;

    /// <summary>Fills the mirror's directory with the model and its records.</summary>
    /// <exception cref="UsageException">There is no model.</exception>
    /// <exception cref="IOException">The objects cannot be read, or keep changing.</exception>
    public static void Run(RunMirror mirror)
    {
        Choice[] chosen = Choose(mirror);
        for (int attempt = 0; attempt < MaxAttempts; attempt++)
        {
            IOException? failure = TryDownload(mirror, chosen);
            // The objects belong together only if none has changed meanwhile.
            Choice[] now = Choose(mirror);
            if (now.SequenceEqual(chosen))
            {
                if (failure is not null) throw failure;
                Arrange(mirror, chosen);
                return;
            }

            foreach (string path in Directory.GetFiles(mirror.Directory, "*", SearchOption.AllDirectories)) File.Delete(path);
            chosen = now;
        }

        throw new IOException($"the model in {mirror.Url} changed during each of {MaxAttempts} downloads: try again");
    }

    private static Choice[] Choose(RunMirror mirror)
    {
        // First, because the model folder is incomplete only while this one is committed.
        IReadOnlyList<BucketFile> pending = mirror.List($"{PendingModel.Folder}/").Files;
        if (new PendingModel(mirror.Storage).Read(pending) is { } committed)
        {
            return
            [
                .. from entry in committed.Files.Index()
                   join file in pending on PendingModel.KeyOf(entry.Index) equals file.Key
                   select new Choice(file, entry.Item.Name),
            ];
        }

        IReadOnlyList<BucketFile> model = mirror.List($"{RunFiles.ModelFolder}/").Files;
        IReadOnlyList<BucketFile> top = mirror.List("").Files;
        bool isModelFolder = top.Any(static file => file.Key == RunFiles.ModelDescription);
        IEnumerable<BucketFile> files = model.Count > 0 ? model.Concat(top.Where(static file => PendingModel.Records.Contains(file.Key)))
            : isModelFolder ? top
            : [];
        return [.. files.Select(static file => new Choice(file, file.Key))];
    }

    private static IOException? TryDownload(RunMirror mirror, Choice[] chosen)
    {
        try
        {
            mirror.Download([.. chosen.Select(static choice => choice.File)]);
            return null;
        }
        catch (IOException error)
        {
            return error;
        }
    }

    private static void Arrange(RunMirror mirror, Choice[] chosen)
    {
        if (chosen.Length == 0)
        {
            throw new UsageException($"{mirror.Url} has no {PendingModel.Description}: check the URL, and that the run has finished");
        }

        foreach ((BucketFile file, string name) in chosen.Where(static choice => choice.File.Key != choice.Name))
        {
            string path = Path.Combine(mirror.Directory, name);
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            File.Move(Path.Combine(mirror.Directory, file.Key), path, overwrite: true);
        }
    }

    /// <summary>An object, and its name in the local copy.</summary>
    private sealed record Choice(BucketFile File, string Name);
}
