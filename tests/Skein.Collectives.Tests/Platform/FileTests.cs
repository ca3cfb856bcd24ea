using System.Text;
using Skein.Core.Files;
using Skein.Core.Platform;
using Skein.Core.Platform.Windows;
using Skein.Core.Runs;

namespace Skein.Collectives.Tests.Platform;

[Trait("Kind", "System")]
public sealed class FileTests : IDisposable
{
    private const FileShare ShareAll = FileShare.ReadWrite | FileShare.Delete;

    private readonly string folder = Directory.CreateTempSubdirectory("skein größe 文 ").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void A_file_is_replaced_while_a_reader_keeps_the_old_content()
    {
        string path = Write("latest", "old");
        using (var reader = new StreamReader(new FileStream(path, FileMode.Open, FileAccess.Read, ShareAll)))
        {
            Write("latest", "new");

            Assert.Equal(("new", "old"), (File.ReadAllText(path), reader.ReadToEnd()));
        }

        Assert.Equal([path], Directory.GetFiles(folder));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Of_concurrent_writers_of_a_shared_file_the_first_to_finish_wins(bool startsDamaged)
    {
        string path = Path.Combine(folder, "library");
        if (startsDamaged) Write("library", "damaged");

        // The second writer starts and finishes while the first one writes.
        DurableFile.WriteOnce(path, IsIntact, slow =>
        {
            DurableFile.WriteOnce(path, IsIntact, static fast => fast.Write("intact, from the fast writer"u8));
            slow.Write("intact, from the slow writer"u8);
        });
        DurableFile.WriteOnce(path, IsIntact, static _ => Assert.Fail("a finished file was written again"));

        Assert.Equal("intact, from the fast writer", File.ReadAllText(path));
        Assert.Equal([path], Directory.GetFiles(folder));

        bool IsIntact() => File.ReadAllText(path).StartsWith("intact", StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_save_outlasts_a_scanner_that_does_not_share_deletion()
    {
        string path = Write("latest", "old");
        Task saving;
        using (File.OpenRead(path))
        {
            saving = Task.Run(() => Write("latest", "new"));
            // The scanner lets go after a while, or at once on a system where it hinders nobody.
            await Task.WhenAny(saving, Task.Delay(300));
        }

        await saving;
        Assert.Equal("new", File.ReadAllText(path));
    }

    [Fact]
    public void A_file_that_stays_open_in_Excel_can_be_read_and_is_named_when_it_cannot_be_replaced()
    {
        Assert.SkipUnless(OperatingSystem.IsWindows(), "needs Windows or Wine");
        string path = Write("out.csv", "old"), next = Write("next", "new");
        using var excel = new FileStream(path, FileMode.Open, FileAccess.ReadWrite, FileShare.Read);

        IOException error = Assert.Throws<IOException>(() =>
        {
            if (OperatingSystem.IsWindows()) new WindowsFiles { Patience = TimeSpan.Zero }.Replace(next, path);
        });

        Assert.Contains(path, error.Message);
        Assert.Equal(["old"], BoundedFile.ReadLines(path));
    }

    [Fact]
    public async Task Files_of_earlier_ranks_are_set_aside_despite_a_scanner()
    {
        string path = Write(RunFiles.RankMetrics(1), "old");
        Task moving;
        using (File.OpenRead(path))
        {
            moving = Task.Run(() => RunDirectoryLock.ForgetOthers(folder, [0]));
            await Task.WhenAny(moving, Task.Delay(300));
        }

        await moving;
        Assert.Equal([$"{path}.earlier"], Directory.GetFiles(folder));
    }

    [Fact]
    public void A_file_is_replaced_beyond_260_characters()
    {
        string name = Path.Combine([.. Enumerable.Repeat(new string('x', 90), 3), "latest"]), path = Write(name, "old");
        using (new FileStream(path, FileMode.Open, FileAccess.Read, ShareAll)) Write(name, "new");

        Assert.Equal("new", File.ReadAllText(Assert.Single(Directory.GetFiles(Path.GetDirectoryName(path)!))));
        Assert.True(SystemFiles.Current.FreeBytes(Path.GetDirectoryName(path)!) > 0);
    }

    [Theory]
    [InlineData("data/A.csv")]
    [InlineData("DATA/a.csv")]
    public void Paths_that_differ_in_case_are_the_same_if_writing_one_changes_the_other(string name)
    {
        string first = Write("data/a.csv", "first"), second = Write(name, "second");

        Assert.Equal(File.ReadAllText(first) == "second", LocalPath.IsSame(first, second));
    }

    [Fact]
    public void A_folder_is_moved_while_a_file_in_it_is_open()
    {
        using var reader = new FileStream(Write("model/nested/weights", "1"), FileMode.Open, FileAccess.Read, ShareAll);

        SystemFiles.Current.MoveDirectory(Path.Combine(folder, "model"), Path.Combine(folder, "old"));

        Assert.Equal([Path.Combine(folder, "old")], Directory.GetDirectories(folder));
        Assert.Equal("1", File.ReadAllText(Path.Combine(folder, "old", "nested", "weights")));
    }

    [Fact]
    public void Concurrent_appends_to_an_open_file_lose_no_line()
    {
        string path = Path.Combine(folder, "metrics.jsonl");
        using var open = new FileStream(path, FileMode.Create, FileAccess.ReadWrite, ShareAll);

        Parallel.For(0, 200, line => DurableFile.AppendLine(path, $"{line}"));

        Assert.Equal(Enumerable.Range(0, 200), BoundedFile.ReadLines(path).Select(int.Parse).Order());
    }

    [Fact]
    public void Only_a_secret_file_is_private()
    {
        string secret = Path.Combine(folder, "secret"), shared = Write("shared", "");
        DurableFile.Write(secret, static file => file.WriteByte(1), ownerOnly: true);
        if (OperatingSystem.IsWindows()) LetEveryoneRead(shared);
        else File.SetUnixFileMode(shared, UnixFileMode.UserRead | UnixFileMode.OtherRead);

        Assert.Null(SystemFiles.Current.FindExposure(secret));
        Assert.Contains(shared, SystemFiles.Current.FindExposure(shared));
        Assert.Contains(OperatingSystem.IsWindows() ? "/remove:g *S-1-1-0" : "chmod 600", SystemFiles.Current.FindExposure(shared));
        Assert.Equal([1], File.ReadAllBytes(secret));
    }

    [Fact]
    public void A_lock_is_exclusive_and_its_holder_can_delete_it()
    {
        string path = Path.Combine(folder, "lock");
        using (FileStream? held = FileLock.TryTake(path))
        {
            Assert.NotNull(held);
            Assert.Null(FileLock.TryTake(path));
            File.Delete(path);
        }

        Assert.False(File.Exists(path));
    }

    [System.Runtime.Versioning.SupportedOSPlatform("windows")]
    private static void LetEveryoneRead(string path)
    {
        var security = new FileInfo(path).GetAccessControl();
        security.SetSecurityDescriptorSddlForm("D:(A;;FA;;;WD)", System.Security.AccessControl.AccessControlSections.Access);
        new FileInfo(path).SetAccessControl(security);
    }

    private string Write(string name, string text)
    {
        string path = Path.Combine(folder, name);
        DurableFile.Write(path, file => file.Write(Encoding.UTF8.GetBytes(text)));
        return path;
    }
}
