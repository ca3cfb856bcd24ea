using Skein.Data.Tables;
using Skein.Data.Tables.Formats;

namespace Skein.Workloads.Language.Corpus;

/// <summary>The sources of a corpus, such as its languages: the topmost folders in which its files differ.</summary>
internal sealed class SourceFolders
{
    // Wikipedia has fewer languages. More folders than this hold single documents or shards.
    private const int MaxSources = 400;

    private readonly Dictionary<string, int> sourceByFile = [];

    public SourceFolders(DataFile[] files)
    {
        string[][] paths = Array.ConvertAll(files, ListFolders);
        int shared = paths.Select(path => path.AsSpan().CommonPrefixLength(paths[0])).DefaultIfEmpty().Min();
        string[] sources = Array.ConvertAll(paths, path => path.ElementAtOrDefault(shared) ?? ".");
        string[] distinct = [.. sources.Distinct()];
        if (distinct.Length is < 2 or > MaxSources) return;
        Names = distinct;
        foreach ((DataFile file, string source) in files.Zip(sources)) sourceByFile[file.Name] = Array.IndexOf(Names, source);
    }

    /// <summary>The names, with a dot for files beside the folders; none if there is only one source, or too many.</summary>
    public string[] Names { get; } = [];

    /// <summary>Returns the index of a file's source; 0 without <see cref="Names"/>.</summary>
    public int Find(string file) => sourceByFile.GetValueOrDefault(file);

    // WikiExtractor starts a folder, from AA to ZZ, after every hundred files.
    private static string[] ListFolders(DataFile file)
    {
        string[] folders = file.Folder.Split('/', StringSplitOptions.RemoveEmptyEntries);
        bool isShard = WikiExtractorFile.IsName(file.Name) && folders is [.., [>= 'A' and <= 'Z', >= 'A' and <= 'Z']];
        return isShard ? folders[..^1] : folders;
    }
}
