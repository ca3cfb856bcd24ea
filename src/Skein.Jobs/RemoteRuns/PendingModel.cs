using System.Globalization;
using System.Text.Json;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// Replaces a bucket's model in one step, although objects cannot be renamed together. The new model and its records are first uploaded
/// beside the old one. Writing their index commits them: readers take this copy from then on, until the usual paths are up to date.
/// </summary>
/// <remarks>
/// The copy is in <c>next-model/</c>, and its index is <c>index.json</c>. After the commit, <c>model/</c> is overwritten and
/// <c>next-model/</c> is deleted. The next job finishes an interrupted replacement.
/// </remarks>
/// <param name="storage">The run directory.</param>
internal sealed class PendingModel(CheckpointStorage storage)
{
    /// <summary>The folder of the copy. Its files are numbered as in the index.</summary>
    public const string Folder = "next-model";

    /// <summary>The key of the model's description in a run directory.</summary>
    public const string Description = $"{RunFiles.ModelFolder}/{RunFiles.ModelDescription}";

    private const string IndexFile = "index.json";
    private const int LargestIndex = 1 << 20;

    /// <summary>The files of a run that describe its model.</summary>
    public static IReadOnlyList<string> Records { get; } = [RunFiles.Job, RunFiles.Summary, RunFiles.PreviousJob, RunFiles.PreviousSummary];

    /// <summary>The files that readers take to mean that everything before them is complete, in the order of writing.</summary>
    public static IReadOnlyList<string> Last { get; } = [Description, RunFiles.Summary];

    /// <summary>Returns the key of the copy of a file, given its position in <see cref="Content.Files"/>.</summary>
    public static string KeyOf(int position) => string.Create(CultureInfo.InvariantCulture, $"{Folder}/{position}");

    /// <summary>Returns the committed copy among the objects of <see cref="Folder"/>; null if there is none.</summary>
    /// <exception cref="IOException">The index is damaged.</exception>
    public Content? Read(IEnumerable<BucketFile> listed)
    {
        BucketFile? index = listed.FirstOrDefault(static file => file.Key == $"{Folder}/{IndexFile}");
        return index is null ? null : Read(index.Length);
    }

    /// <summary>Uploads and commits a copy of local files.</summary>
    /// <param name="directory">The staging directory.</param>
    /// <param name="names">The files of the model, and its records.</param>
    /// <param name="obsolete">The files that only the earlier model has.</param>
    public void Commit(string directory, string[] names, string[] obsolete)
    {
        Complete();
        var files = new Entry[names.Length];
        RunMirror.ForEach(names.Index(), name =>
        {
            using FileStream content = File.OpenRead(Path.Combine(directory, name.Item));
            files[name.Index] = new(name.Item, content.Length);
            storage.Write("", KeyOf(name.Index), content);
        });
        storage.Write(Folder, IndexFile, new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(new Content(files, obsolete))));
    }

    /// <summary>Finishes a replacement that a failed job has committed, or removes one that it has only begun.</summary>
    public void Complete()
    {
        IReadOnlyDictionary<string, long> files = storage.Files(Folder);
        if (files.Count == 0) return;
        if (files.TryGetValue(IndexFile, out long length) && Read(length) is { } committed) Apply(committed);
        Clear();
    }

    /// <summary>Removes the copy, once the usual paths hold the same.</summary>
    public void Clear()
    {
        storage.Delete("", [$"{Folder}/{IndexFile}"]);
        storage.Delete(Folder, [.. storage.Files(Folder).Keys]);
    }

    private Content? Read(long length)
    {
        var damaged = new IOException($"{storage.Name}/{Folder}/{IndexFile} is damaged: delete that folder, and train again");
        if (length > LargestIndex) throw damaged;
        try
        {
            Content? content = JsonSerializer.Deserialize<Content>(storage.ReadAll(Folder, IndexFile, length));
            if (content is not { Files: not null, Obsolete: not null }) throw damaged;
            IEnumerable<string?> names = content.Files.Select(static file => file?.Name).Concat(content.Obsolete);
            return names.All(static name => name is not null && RunMirror.IsSafe(name)) ? content : throw damaged;
        }
        catch (JsonException)
        {
            throw damaged;
        }
        catch (IOException error) when (storage.AsBucket?.IsNotFound(error) == true)
        {
            // The job has just cleared it.
            return null;
        }
    }

    private void Apply(Content committed)
    {
        foreach (string name in Last.Reverse().Concat(committed.Obsolete)) storage.Delete("", [name]);
        using var local = new TemporaryDirectory("skein-model-");
        foreach ((int position, Entry file) in committed.Files.Index().OrderBy(static file => Last.ToList().IndexOf(file.Item.Name)))
        {
            using FileStream copy = File.Create(local.PathOf("copy"));
            using (Stream content = storage.OpenRead("", KeyOf(position), 0, file.Length))
            {
                content.CopyTo(copy);
            }

            copy.Position = 0;
            storage.Write("", file.Name, copy);
        }
    }

    /// <summary>The index: the files by their names in the run directory, and the names to delete there.</summary>
    internal sealed record Content(Entry[] Files, string[] Obsolete);

    internal sealed record Entry(string Name, long Length);
}
