using Skein.Data.Storage;
using Skein.Data.Tables;

namespace Skein.Data.Tests;

public sealed class SmallDownloadsTests : TableTest
{
    private const int Files = 3 * SmallDownloads.AtOnce;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Small_files_are_downloaded_once_and_side_by_side(bool isShare)
    {
        string scheme = $"s{Guid.NewGuid():N}";
        using var together = new Barrier(SmallDownloads.AtOnce);
        ObjectStore.Register(scheme, new WaitingStore($"{scheme}://bucket/", together) { Cache = new(Folder) });
        var table = Table.Open($"{scheme}://bucket/", new() { DefersOpening = isShare });
        string rows = Dump(isShare ? table.ShareOf(ReadingGroup.Alone, keepsColumns: false) : table);
        Assert.Equal($"x:number / {string.Join(" / ", Enumerable.Range(10, Files))}", rows);
        Assert.Equal(3, together.CurrentPhaseNumber);
    }

    [Theory]
    [InlineData(true, 1)]
    [InlineData(false, Files)]
    public void Downloads_stay_near_the_reader_and_stop_when_the_cache_is_full(bool hasRoom, int read)
    {
        int downloads = 0;
        var file = new DataFile("a", 1, static () => Stream.Null) { TryCache = () => Interlocked.Increment(ref downloads) > 0 && hasRoom };
        Assert.Equal(read, Enumerable.Repeat(file, Files).ToArray().DownloadAhead().Take(read).Count());
        Assert.Equal(SmallDownloads.AtOnce, downloads);
    }

    private sealed class WaitingStore(string root, Barrier together) : ObjectStore
    {
        public override IEnumerable<StoredObject> List(string prefix) =>
            Enumerable.Range(10, prefix == root ? Files : 0).Select(number => new StoredObject($"{root}{number}.csv", 5, $"{number}"));

        public override void Read(StoredObject source, long offset, Span<byte> buffer)
        {
            Assert.True(together.SignalAndWait(TimeSpan.FromMinutes(1)));
            System.Text.Encoding.ASCII.GetBytes($"x\n{source.Version}\n", buffer);
        }
    }
}
