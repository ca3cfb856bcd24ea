using System.Security.Cryptography;

namespace Skein.Jobs.Resolving;

/// <summary>Identifies the model that a job starts from: that of <c>--init-from</c>, or a pretrained <c>--model</c>.</summary>
/// <remarks>
/// Every rank and every invocation computes the checksum, so it reads at most 64 MiB of a file, in evenly spaced blocks. That tells
/// differently trained weights apart, but does not find a damaged byte.
/// </remarks>
internal static class BaseModel
{
    private const string Name = "base-checksum";
    private const int BlockBytes = 64 << 10, MaxBlocks = 1024, ChecksumBytes = 8;

    /// <summary>Returns the checksum of the weights and their configuration; null for a job that trains from scratch.</summary>
    public static string? ComputeChecksum(JobSpec spec)
    {
        if (FindPath(spec) is not { } path) return null;
        string[] files = File.Exists(path) ? [path] : Array.FindAll(Directory.GetFiles(path), DefinesModel);
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach (string file in files.Order(StringComparer.Ordinal)) Append(hash, file);
        return Convert.ToHexStringLower(hash.GetHashAndReset().AsSpan(0, ChecksumBytes));
    }

    /// <summary>Adds a job's checksum to its resolved values. A resumed run keeps the one that it began with.</summary>
    public static void Record(ValidatedJob job)
    {
        if (job.BaseChecksum is not { } checksum) return;
        ResolvedGroup group = Open(job.Resolved, job.Spec);
        string? ofRun = job.Resumed is { RowChecksum: null } ? group.Find(Name) : null;
        group.Record(Name, ofRun ?? checksum);
    }

    /// <summary>Says that a specification was resolved with other weights at the same path; returns null if it was not.</summary>
    public static string? DescribeChange(JobSpec spec, string? checksum)
    {
        var values = new ResolvedValues();
        values.Follow(spec.Resolved);
        if (checksum is null || Open(values, spec).Find(Name) is not { } stored || stored == checksum) return null;
        return $"the base model {FindPath(spec)} has changed since the job was resolved (checksum {checksum}, not {stored})";
    }

    public static string? FindPath(JobSpec spec) =>
        spec.InitFrom is { } initial ? Path.GetFullPath(ModelFolder.Find(initial)) : PretrainedChoice.PathOf(spec);

    public static bool DefinesModel(string file) => Path.GetExtension(file) is ".safetensors" or ".pth"
        || Path.GetFileName(file) is "config.json" or ModelFolder.DescriptionFile;

    private static ResolvedGroup Open(ResolvedValues values, JobSpec spec) => values.Open("base", FindPath(spec));

    private static void Append(IncrementalHash hash, string path)
    {
        using FileStream file = File.OpenRead(path);
        long stride = Math.Max(BlockBytes, (file.Length + MaxBlocks - 1) / MaxBlocks);
        var block = new byte[BlockBytes];
        for (long start = 0; start < file.Length; start += stride)
        {
            file.Position = start;
            int length = file.ReadAtLeast(block, BlockBytes, throwOnEndOfStream: false);
            hash.AppendData(block, 0, length);
        }
    }
}
