using System.Reflection;
using System.Security.Cryptography;
using Skein.Core.Files;
using Skein.Workloads.Fetching;

namespace Skein.Workloads.Ratings;

/// <summary>Finds or downloads the lecture ratings. They are under the GPL, so only a package of their own holds them.</summary>
/// <remarks>
/// A program may reference that package. Otherwise the file is in <c>SKEIN_DATA_DIR</c>, beside the program as in a checkout's build, or
/// in the user's cache. The first use copies it there from the package, which comes from the user's NuGet sources.
/// </remarks>
internal static class LectureRatingsFile
{
    public const string Name = "insteval.csv.gz", FolderName = "lecture-ratings";

    private const string Package = "Skein.Workloads.LectureRatings";
    private const string Sha256 = "e6acff2c9cd45a401a24f4a9f807b32f4c791b4a3e2d8308234936a8faa7d907";

    public static ExternalData Data { get; } = new("the lecture ratings", Find, FetchAsync);

    /// <summary>Opens the file, after downloading it if it is missing.</summary>
    /// <exception cref="FileNotFoundException">No source has the file.</exception>
    /// <exception cref="InvalidDataException">The file has other content.</exception>
    public static async Task<Stream> OpenAsync(CancellationToken cancellationToken)
    {
        if (LoadPackage() is { } package) return package.GetManifestResourceStream(Name)!;
        string folder = await FetchAsync(progress: null, cancellationToken).ConfigureAwait(false);
        string path = Path.Combine(folder, Name);
        byte[] content = await File.ReadAllBytesAsync(path, cancellationToken).ConfigureAwait(false);
        if (!IsIntact(content)) throw new InvalidDataException($"{path} does not have the checksum of the lecture ratings: delete it");
        return new MemoryStream(content);
    }

    private static Assembly? LoadPackage()
    {
        try
        {
            return Assembly.Load(Package);
        }
        catch (FileNotFoundException)
        {
            return null;
        }
    }

    private static string? Find()
    {
        if (LoadPackage() is not null) return AppContext.BaseDirectory;
        // The variable may be set for another dataset, so its folder need not have this one.
        string? given = Environment.GetEnvironmentVariable(PublishedFiles.GivenFolder);
        string[] givenFolders = string.IsNullOrEmpty(given) ? [] : [given, Path.Combine(given, FolderName)];
        return givenFolders.Append(AppContext.BaseDirectory).FirstOrDefault(static folder => File.Exists(Path.Combine(folder, Name)))
            ?? Path.GetDirectoryName(UserCache.Find(FolderName, Name));
    }

    private static async Task<string> FetchAsync(IProgress<FetchProgress>? progress, CancellationToken cancellationToken)
    {
        if (Find() is { } found) return found;
        progress?.Report(new("fetching the lecture ratings, which are licensed under the GPL (first use only)"));
        byte[] content = await DownloadAsync(cancellationToken).ConfigureAwait(false);
        string path = UserCache.PathOf(FolderName, Name);
        DurableFile.WriteOnce(path, content);
        return Path.GetDirectoryName(path)!;
    }

    private static async Task<byte[]> DownloadAsync(CancellationToken cancellationToken)
    {
        try
        {
            // Every version has the same file, and the checksum proves it.
            using var restore = new PackageRestore($"""<PackageReference Include="{Package}" Version="*-*" ExcludeAssets="all" />""");
            byte[] content = await restore.ReadAsync(Package, $"data/{Name}", cancellationToken).ConfigureAwait(false);
            return IsIntact(content) ? content : throw new IOException($"its {Name} has the wrong checksum");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or TimeoutException)
        {
            throw new FileNotFoundException(
                $"the lecture ratings are in the GPL-licensed package {Package}, which could not be downloaded "
                + $"({error.Message.TrimEnd('.')}): add Skein's feed to your NuGet sources, or set {PublishedFiles.GivenFolder} to a "
                + $"folder with {Name}, such as the folder data of Skein's repository",
                error);
        }
    }

    private static bool IsIntact(byte[] content) => Convert.ToHexStringLower(SHA256.HashData(content)) == Sha256;
}
