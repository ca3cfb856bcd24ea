using Skein.Core.Files;
using Skein.Training.CustomLoops.Check;

namespace Skein.Training.Tests;

/// <summary>A checked run finds the user's files, and changes none.</summary>
public sealed class PrivateFilesTests : IDisposable
{
    private readonly TemporaryDirectory user = new("skein-user-");
    private readonly TemporaryDirectory scratch = new("skein-scratch-");

    public void Dispose()
    {
        scratch.Dispose();
        user.Dispose();
    }

    [Fact]
    public void Writes_by_relative_paths_and_by_arguments_reach_only_copies()
    {
        string history = Create("work/logs/history.csv");
        string output = Create("results/best.txt");

        FileMirror mirror = CreateMirror($"--output={output}", "0.1", "/epochs:3");
        File.AppendAllText(Path.Combine(mirror.Files.Map(user.PathOf("work")), "logs", "history.csv"), " new");
        string redirected = mirror.Redirect($"--output={output}")["--output=".Length..];
        File.AppendAllText(redirected, " new");

        Assert.Equal(["old", "old", "old new"], new[] { history, output, redirected }.Select(File.ReadAllText));
        Assert.Equal(("0.1", "/epochs:3"), (mirror.Redirect("0.1"), mirror.Redirect("/epochs:3")));
        Assert.Null(mirror.Files.Uncopied);
    }

    [Fact]
    public void Large_data_and_the_parent_folder_are_linked_and_outlive_the_mirror()
    {
        string large = Create("work/large.bin");
        using (FileStream file = File.OpenWrite(large)) file.SetLength(20 << 20);
        string above = Create("shared/labels.txt");

        PrivateFiles files = CreateMirror().Files;

        Assert.Equal(large, files.Uncopied);
        if (files.LacksLinks) return;
        Assert.Equal(large, new FileInfo(files.Map(large)).LinkTarget);
        Assert.Equal("old", File.ReadAllText(Path.Combine(files.Map(user.PathOf("work")), "..", "shared", "labels.txt")));
        Directory.Delete(files.Root, recursive: true);
        Assert.True(File.Exists(large) && File.Exists(above));
    }

    [Fact]
    public void Without_confinement_a_write_is_a_risk_only_if_it_can_leave_the_copies()
    {
        var complete = new PrivateFiles("root");
        PrivateFiles partial = complete with { Uncopied = "large.bin" };

        Assert.Null(Review(WritesOnMainRank).FindRisk(partial));
        Assert.Null(Review(WritesHistory).FindRisk(complete));
        Assert.Contains("large.bin", Review(WritesHistory).FindRisk(partial), StringComparison.Ordinal);
        Assert.Contains("../history.csv", Review(WritesAbove).FindRisk(complete), StringComparison.Ordinal);
    }

    private static UnguardedWrites Review(Action<DistributedLoop> program) => new(ProgramCalls.ReadMethod(program.Method));

    private static void WritesHistory(DistributedLoop loop) => new StreamWriter("history.csv").Dispose();

    private static void WritesAbove(DistributedLoop loop) => File.WriteAllText("../history.csv", $"{loop.Rank}");

    private static void WritesOnMainRank(DistributedLoop loop)
    {
        File.OpenRead("large.bin").Dispose();
        loop.Save("model.bin");
        if (loop.IsMain) WritesAbove(loop);
    }

    private FileMirror CreateMirror(params string[] arguments) =>
        FileMirror.Create(new CheckPlan(scratch.PathOf("run")), user.PathOf("work"), arguments);

    private string Create(string name)
    {
        string path = Path.GetFullPath(user.PathOf(name));
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllText(path, "old");
        return path;
    }
}
