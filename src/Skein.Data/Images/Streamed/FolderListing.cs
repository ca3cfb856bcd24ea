using System.Runtime.InteropServices;
using Skein.Data.Tables;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Images.Streamed;

/// <summary>
/// Deals the image files of a folder to the ranks by a hash of their relative names. Every rank enumerates all names, but keeps and opens
/// only its own, which have a mix of all classes.
/// </summary>
internal sealed class FolderListing : ImageListing
{
    private const int Parts = 4096;

    // The hosts compare the content of the files in so many parts, and the names of all.
    private const int ComparedParts = 8;

    private readonly RemoteFiles? remote;
    private readonly string root;
    private readonly IEnumerable<string> names;
    private readonly Survey survey;
    private readonly ImageLayout layout;

    private FolderListing(string path, RemoteFiles? remote, string root, IEnumerable<string> names, Survey survey)
        : base(path)
    {
        this.remote = remote;
        this.root = root;
        this.names = names;
        this.survey = survey;
        (string Example, long Files)[] folders = [.. survey.Folders.Values.OrderBy(static one => one.Example, StringComparer.Ordinal)];
        layout = new(folders.Select(static folder => folder.Example));
        Groups = Array.ConvertAll(folders, folder => (ImageSet.DescribeFile(remote, root, folder.Example, layout), folder.Files));
    }

    public override IReadOnlyList<(ImageEntry Example, long Files)> Groups { get; }

    private long Files => Groups.Sum(static group => group.Files);

    /// <summary>Returns null if there are no names, or one is that of a shard.</summary>
    /// <param name="path">The folder or pattern.</param>
    /// <param name="remote">Its objects; null if it is local.</param>
    /// <param name="root">The folder that the names are relative to.</param>
    /// <param name="names">The images in any order. They are enumerated again for each split.</param>
    public static FolderListing? Of(string path, RemoteFiles? remote, string root, IEnumerable<string> names)
    {
        var survey = new Survey();
        foreach (string name in names)
        {
            if (name == "" || TarShard.IsShard(name)) return null;
            survey.Add(name);
        }

        return survey.Folders.Count > 0 ? new(path, remote, root, names, survey) : null;
    }

    public string Locate(string name) => ImageSet.Join(remote, root, name);

    /// <inheritdoc cref="ImageLayout.FindSubfolder"/>
    public string? FindSubfolder(string name) => layout.FindSubfolder(name);

    /// <summary>Returns the object of a name; null if the folder is local.</summary>
    public DataFile? FindStored(string name) => remote?.Describe(name);

    public override bool Reaches(StreamedSize size) => Files >= size.Files;

    public override void Compare(ReadingGroup group)
    {
        group.CheckSame(Path, $"{Files:N0} images whose names have the checksum {(uint)survey.Checksum:x8}");
        DataFile[] compared = group.Together(() => survey.Compared.Order(StringComparer.Ordinal)
            .Select(name => FindStored(name) ?? new ImageEntry(Locate(name), null).DescribeFile()).ToArray());
        DataCopies.Check(group, Path, compared);
    }

    public override double MeasureImbalance(RowRole?[] splits, int ranks) => 1;

    public override ImagePart[] Deal(RowRole?[] splits, ReadingGroup owners)
    {
        if (FindGroups(splits) is []) return [];
        SortedDictionary<int, List<(string Name, string? Label)>> parts = [];
        HashSet<string> labels = [];
        foreach (string name in names)
        {
            int part = FindPart(name);
            if ((long)part * owners.Size / Parts != owners.Rank) continue;
            (RowRole? split, string? label) = layout.Of(name);
            if (!splits.Contains(split)) continue;
            if (!parts.TryGetValue(part, out List<(string Name, string? Label)>? files)) parts[part] = files = [];
            files.Add((name, label is null ? null : ShardLabels.Intern(labels, label)));
        }

        foreach (var files in parts.Values) files.Sort(static (one, other) => string.CompareOrdinal(one.Name, other.Name));
        return [.. parts.Values.Select(files => new FolderPart(this, [.. files]))];
    }

    private static int FindPart(string name) => ReadingGroup.FindOwner(Identifier.Of(name).Hash, Parts);

    /// <summary>What one pass over the names finds, whatever their order.</summary>
    private sealed class Survey
    {
        /// <summary>The first file and the number of files below each path of up to two folders, which decide their split.</summary>
        public Dictionary<string, (string Example, long Files)> Folders { get; } = [];

        public List<string> Compared { get; } = [];

        public ulong Checksum { get; private set; }

        public void Add(string name)
        {
            int firstEnd = name.IndexOf('/') + 1;
            int secondEnd = Math.Max(firstEnd, name.IndexOf('/', firstEnd) + 1);
            ref (string Example, long Files) folder = ref CollectionsMarshal.GetValueRefOrAddDefault(
                Folders.GetAlternateLookup<ReadOnlySpan<char>>(), name.AsSpan(0, secondEnd), out bool isKnown);
            if (!isKnown || string.CompareOrdinal(name, folder.Example) < 0) folder.Example = name;
            folder.Files++;
            Checksum += Identifier.Of(name).Hash;
            if (FindPart(name) < ComparedParts) Compared.Add(name);
        }
    }
}
