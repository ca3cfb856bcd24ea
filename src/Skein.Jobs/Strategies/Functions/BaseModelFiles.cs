namespace Skein.Jobs.Strategies.Functions;

/// <summary>The files of the driver's <see cref="BaseModel"/>, which it has put into the job's storage for its functions.</summary>
/// <param name="DriverPath">The model's folder or file on the driver.</param>
/// <param name="IsFolder">False for a single file of weights.</param>
/// <param name="Checksums">Each file's SHA-256, by its relative path with forward slashes.</param>
internal sealed record BaseModelFiles(string DriverPath, bool IsFolder, IReadOnlyDictionary<string, string> Checksums)
{
    // A model's folder may also hold data, a Git history, or the same weights in other formats.
    private static readonly string[] Extensions = [".safetensors", ".json", ".jinja"];
    private static readonly string[] PickleExtensions = [".pth", ".pt", ".bin"];
    private static readonly string[] Subfolders = ["adapter", "additional_chat_templates"];

    /// <summary>Stores the files that the storage lacks; returns null for a job that trains from scratch.</summary>
    public static BaseModelFiles? Upload(PreparedJob job, RoundFiles storage, CancellationToken cancellationToken)
    {
        if (BaseModel.FindPath(job.Spec) is not { } path) return null;
        bool isFolder = Directory.Exists(path);
        string root = isFolder ? path : Path.GetDirectoryName(path)!;
        Dictionary<string, string> checksums = [];
        foreach (string file in isFolder ? ListFiles(path, job.Task.Traits.Files) : [path])
        {
            cancellationToken.ThrowIfCancellationRequested();
            string checksum = ModelFiles.Sha256(file);
            storage.WriteBaseFile(checksum, file);
            checksums[Path.GetRelativePath(root, file).Replace('\\', '/')] = checksum;
        }

        return new(path, isFolder, checksums);
    }

    /// <summary>Returns whether the same files are at the driver's path here, as in an image that includes them.</summary>
    public bool IsOnThisMachine() => Checksums.All(entry =>
    {
        string file = IsFolder ? Path.Combine(DriverPath, entry.Key) : DriverPath;
        return File.Exists(file) && ModelFiles.Sha256(file) == entry.Value;
    });

    /// <summary>Downloads the files into a folder, and returns the job with that copy as its base model.</summary>
    /// <exception cref="InvalidDataException">A file's name or checksum is wrong.</exception>
    public JobSpec Download(JobSpec spec, RoundFiles storage, string folder)
    {
        string copy = folder;
        foreach ((string name, string checksum) in Checksums)
        {
            string file = Path.GetFullPath(name, folder);
            bool isInside = file.StartsWith(folder + Path.DirectorySeparatorChar, StringComparison.Ordinal);
            if (!isInside || checksum?.All(char.IsAsciiHexDigit) != true)
            {
                throw new InvalidDataException($"the request's base model has a file with an invalid name or checksum: '{name}'");
            }

            Directory.CreateDirectory(Path.GetDirectoryName(file)!);
            storage.ReadBaseFile(checksum, file);
            if (!IsFolder) copy = file;
        }

        if (spec.InitFrom is null) return spec with { Model = copy };
        return spec with { InitFrom = copy, Model = spec.Model == DriverPath ? copy : spec.Model };
    }

    private static IEnumerable<string> ListFiles(string folder, IReadOnlyList<string> namesOfTask)
    {
        bool hasSafeTensors = Directory.EnumerateFiles(folder, "*.safetensors").Any();
        string[] extensions = hasSafeTensors ? Extensions : [.. Extensions, .. PickleExtensions];
        IEnumerable<string> folders = Subfolders.Select(name => Path.Combine(folder, name)).Where(Directory.Exists).Prepend(folder);
        return folders.SelectMany(Directory.GetFiles).Where(IsNeeded);

        bool IsNeeded(string file) =>
            BaseModel.DefinesModel(file) || extensions.Contains(Path.GetExtension(file)) || namesOfTask.Contains(Path.GetFileName(file));
    }
}
