using System.Text.RegularExpressions;
using Skein.Core.Files;

namespace Skein.Data.Storage.Lake;

/// <summary>
/// Recognizes a table's own files among the absolute paths in its log, whose writer may have used another scheme, endpoint or link. Such
/// files are then read through the user's URL, so a log never chooses a host.
/// </summary>
/// <remarks>
/// Such schemes include <c>s3a://</c> and <c>wasbs://</c>. On OneLake, the log must use names or GUIDs as the user's path does.
/// </remarks>
internal static partial class LakePaths
{
    /// <summary>Shortens a path or URL that leads into the table, and returns any other one as it is.</summary>
    /// <param name="table">The table in the form of <see cref="FileListing.Place"/>.</param>
    /// <param name="path">The log's path without escapes.</param>
    public static string MakeRelative(string table, string path)
    {
        if (path.StartsWith("./", StringComparison.Ordinal)) return path["./".Length..];
        bool isAbsolute = path.StartsWith('/') || path.Contains(":/", StringComparison.Ordinal);
        if (!isAbsolute) return path;
        string? inside = Location.Parse(table) is { } remote ? FindInStore(remote, path) : FindOnDisk(table, path);
        return inside ?? path;
    }

    private static string? FindInStore(Location table, string path)
    {
        // A path without a scheme starts at the root of the table's bucket.
        Location? file = path.StartsWith('/') ? table with { Key = path } : Location.Parse(path);
        if (file is null || file.Service != table.Service || file.Bucket != table.Bucket) return null;
        bool isOtherAccount = file.Account is not null && table.Account is not null && file.Account != table.Account;
        return isOtherAccount ? null : Below(table.Key, file.Key);
    }

    private static string? FindOnDisk(string table, string path)
    {
        string rooted = FileScheme().Replace(path, "/");
        // A URI has a slash before a Windows drive too.
        if (Below($"/{table.TrimStart('/')}", rooted) is { } inside) return inside;
        bool hasDrive = rooted is ['/', _, ':', ..] && Path.IsPathFullyQualified(rooted[1..]);
        string local = hasDrive ? rooted[1..] : rooted;
        // Resolving a network path would contact its host.
        if (!Path.IsPathFullyQualified(local) || local is ['/' or '\\', '/' or '\\', ..]) return null;
        string folder = LocalPath.Resolve($"{FileListing.FolderOf(local)}/").Replace(Path.DirectorySeparatorChar, '/');
        string resolved = $"{folder.TrimEnd('/')}/{Path.GetFileName(local)}";
        if (Below(table, resolved, StringComparison.OrdinalIgnoreCase) is not { } relative) return null;
        // The volume decides whether case matters.
        return LocalPath.IsSame(table, resolved[..table.Length]) ? relative : null;
    }

    private static string? Below(string folder, string path, StringComparison comparison = StringComparison.Ordinal) =>
        path.StartsWith($"{folder}/", comparison) ? path[(folder.Length + 1)..] : null;

    [GeneratedRegex("^file:(//localhost)?/+", RegexOptions.IgnoreCase)]
    private static partial Regex FileScheme();

    [GeneratedRegex(
        """
        ^((?<scheme>https)://(?<host>[^/]+\.(blob|dfs)\.[^/]+)/(?<bucket>[^/]+)
        | (?<scheme>[a-z][a-z0-9+.-]+)://(?<bucket>[^/@]+)(@(?<host>[^/]+))?)
        (?<key>/.*)?\z
        """,
        RegexOptions.IgnoreCase | RegexOptions.IgnorePatternWhitespace | RegexOptions.Singleline)]
    private static partial Regex Url();

    /// <summary>A URL without the parts that only choose a driver or an endpoint.</summary>
    /// <param name="Service">One scheme for all those of a service.</param>
    /// <param name="Account">The Azure account, or null if the URL names none.</param>
    /// <param name="Bucket">The bucket, container or workspace.</param>
    /// <param name="Key">The path with its leading slash, or empty.</param>
    private sealed record Location(string Service, string? Account, string Bucket, string Key)
    {
        public static Location? Parse(string url)
        {
            if (Url().Match(url) is not { Success: true, Groups: var parts }) return null;
            string service = parts["scheme"].Value.ToLowerInvariant() switch
            {
                // Google's buckets are read through their S3 interface.
                "s3a" or "s3n" or "gs" => "s3",
                "abfs" or "abfss" or "wasb" or "wasbs" or "https" => "az",
                var other => other,
            };
            string? account = parts["host"].Success ? FindAccount(parts["host"].Value.ToLowerInvariant()) : null;
            return new(service, account, parts["bucket"].Value.ToLowerInvariant(), parts["key"].Value);
        }

        // An account's name has no hyphen, so one starts the suffix of a secondary endpoint.
        private static string FindAccount(string host) =>
            host.EndsWith(".fabric.microsoft.com", StringComparison.Ordinal) ? "onelake" : host.Split('.', '-')[0];
    }
}
