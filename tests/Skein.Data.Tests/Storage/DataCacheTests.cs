using Skein.Data.Storage;

namespace Skein.Data.Tests;

public sealed class DataCacheTests : TableTest
{
    private long Used => new DirectoryInfo(Folder).GetFiles().Sum(static file => file.Length);

    [Fact]
    public void Least_recently_used_entries_make_room_but_open_ones_stay()
    {
        var cache = new DataCache(Folder, limit: 1000);
        using FileStream open = Add(cache, "open", hoursAgo: 9);
        Add(cache, "old", hoursAgo: 2).Dispose();
        Add(cache, "reused", hoursAgo: 3).Dispose();
        cache.Find("reused")!.Dispose();

        Add(cache, "new").Dispose();

        Assert.Equal(["open", "reused", "new"], ((string[])["open", "old", "reused", "new"]).Where(key => Has(cache, key)));
        Assert.Equal(900, Used);
    }

    [Fact]
    public void An_entry_above_the_limit_is_refused_and_evicts_nothing()
    {
        var cache = new DataCache(Folder, limit: 1000);
        Add(cache, "kept").Dispose();
        Assert.Contains("SKEIN_DATA_CACHE_SIZE", Assert.Throws<IOException>(() => cache.Add("large", 1001, static _ => { })).Message);
        Assert.True(Has(cache, "kept"));
    }

    [Fact]
    public void Leftovers_of_a_killed_writer_and_expired_entries_are_removed()
    {
        var cache = new DataCache(Folder, limit: 1000);
        string path;
        using (FileStream entry = Add(cache, "killed")) path = entry.Name;
        Add(cache, "expired", hoursAgo: 8 * 24).Dispose();
        File.Move(path, $"{path}.123.tmp");
        File.WriteAllText($"{path}.lock", "");
        Assert.False(Has(cache, "killed"));

        using FileStream added = Add(new DataCache(Folder, limit: 10_000), "other");

        Assert.Equal([added.Name], Directory.GetFiles(Folder));
    }

    [Fact]
    public void Concurrent_users_create_an_entry_once()
    {
        int created = 0;
        Parallel.For(0, 8, _ =>
        {
            var cache = new DataCache(Folder);
            using IDisposable? reservation = cache.Reserve("key");
            if (Has(cache, "key")) return;
            Interlocked.Increment(ref created);
            Add(cache, "key").Dispose();
        });
        Assert.Equal(1, created);
    }

    [Fact]
    public void Version_changes_when_a_file_is_replaced_with_the_same_size_and_time()
    {
        string path = Write("a\n1\n"), before = DataVersion.Of(path);
        DateTime written = File.GetLastWriteTimeUtc(path);
        Assert.Equal(before, DataVersion.Of(path));

        // The kernel's clock for files ticks every few milliseconds.
        Assert.True(SpinWait.SpinUntil(() => File.GetLastWriteTimeUtc(Write("a\n2\n")) > written, TimeSpan.FromMinutes(1)));
        File.SetLastWriteTimeUtc(path, written);

        Assert.NotEqual(before, DataVersion.Of(path));
    }

    private static FileStream Add(DataCache cache, string key, int hoursAgo = 0)
    {
        FileStream entry = cache.Add(key, 300, static file => file.Write(new byte[300]));
        File.SetLastWriteTimeUtc(entry.SafeFileHandle, DateTime.UtcNow.AddHours(-hoursAgo));
        return entry;
    }

    private static bool Has(DataCache cache, string key)
    {
        using FileStream? entry = cache.Find(key);
        return entry is not null;
    }
}
