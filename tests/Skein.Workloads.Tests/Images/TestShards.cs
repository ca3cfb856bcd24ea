using System.Collections.Concurrent;
using System.Formats.Tar;
using System.IO.Compression;
using System.Text;
using Skein.Data.Storage;
using Skein.Data.Tests.Images;

namespace Skein.Workloads.Tests.Images;

/// <summary>Writes shards of gray images whose first two pixels are their number.</summary>
internal static class TestShards
{
    public const int Side = 4;

    private static readonly ConcurrentDictionary<int, byte[]> Encoded = [];

    public static byte[] Encode(int number) => Encoded.GetOrAdd(
        number, static n => TestImages.Encode(Side, Side, (y, x) => TestImages.Gray(y > 0 ? 40 * x : x == 0 ? n / 256 : n % 256)));

    public static void Write(string path, IEnumerable<(string Key, byte[] Image, int Label)> samples)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        using Stream file = File.Create(path);
        using Stream stream = path.EndsWith(".gz", StringComparison.Ordinal) ? new GZipStream(file, CompressionLevel.Fastest) : file;
        using var tar = new TarWriter(stream);
        foreach ((string key, byte[] image, int label) in samples)
        {
            Add($"{key}.png", image);
            Add($"{key}.cls", Encoding.UTF8.GetBytes($"{label}"));
        }

        void Add(string name, byte[] content) =>
            tar.WriteEntry(new UstarTarEntry(TarEntryType.RegularFile, name) { DataStream = new MemoryStream(content) });
    }

    /// <summary>Serves the files of a folder as a bucket, and counts the downloaded bytes.</summary>
    internal sealed class Store(string scheme, string folder) : ObjectStore
    {
        private long downloaded;

        public long Downloaded => Interlocked.Read(ref downloaded);

        public override IEnumerable<StoredObject> List(string prefix) =>
            from file in new DirectoryInfo(folder).GetFiles().OrderBy(static file => file.Name, StringComparer.Ordinal)
            let url = $"{scheme}://bucket/{file.Name}"
            where url.StartsWith(prefix, StringComparison.Ordinal)
            select new StoredObject(url, file.Length, "1");

        public override void Read(StoredObject source, long offset, Span<byte> buffer)
        {
            using FileStream file = File.OpenRead(Path.Join(folder, Path.GetFileName(source.Url)));
            file.Position = offset;
            file.ReadExactly(buffer);
            Interlocked.Add(ref downloaded, buffer.Length);
        }
    }
}
