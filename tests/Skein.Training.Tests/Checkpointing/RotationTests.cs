using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Rotation next to damaged checkpoints and symbolic links.</summary>
public sealed class RotationTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-rotation-").FullName;

    private string Own => Path.Combine(directory, "own");

    private string Other => Path.Combine(directory, "other");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("truncated")]
    [InlineData("missing")]
    [InlineData("index")]
    public void A_damaged_later_checkpoint_does_not_displace_new_ones(string damage)
    {
        Save(Own, null, 100);
        Damage(100, damage);
        Save(Own, 1, 20, 40, 60);
        Assert.Equal([100L, 60], Steps(Own));
        Assert.Equal(60, Load(Own));
    }

    [Fact]
    public void Damaged_checkpoints_do_not_count_towards_those_kept()
    {
        Save(Own, null, 10, 20, 30);
        Damage(30, "truncated");
        Save(Own, 2, 40);
        Assert.Equal([40L, 30, 20], Steps(Own));
        Save(Own, 2, 50);
        Assert.Equal([50L, 40], Steps(Own));
    }

    [Theory]
    [InlineData(true, 50L)]
    [InlineData(true, 40L)]
    [InlineData(false, 50L)]
    [InlineData(false, 40L)]
    [Trait("Platform", "Unix")]
    public void A_linked_checkpoint_resumes_and_its_target_survives_rotation_and_overwriting(bool linksFolder, long next)
    {
        Save(Other, null, 40);
        string target = Folder(Other, 40);
        (string, string)[] before = Content(target);
        Directory.CreateDirectory(linksFolder ? Own : Folder(Own, 40));
        if (linksFolder) Directory.CreateSymbolicLink(Folder(Own, 40), target);
        foreach (string file in linksFolder ? [] : Directory.GetFiles(target).Select(static path => Path.GetFileName(path)))
        {
            File.CreateSymbolicLink(Path.Combine(Folder(Own, 40), file), $"../../other/step-00000040/{file}");
        }

        Assert.Empty(Checkpoint.Open(new FolderStorage(Own)).Verify());
        Assert.Equal(40, Load(Own));
        Save(Own, 1, next);
        Assert.Equal([next], Steps(Own));
        Assert.Empty(Checkpoint.Open(new FolderStorage(Own)).Verify());
        Assert.Equal(before, Content(target));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void A_checkpoint_with_broken_links_is_skipped_and_rotated()
    {
        Save(Own, null, 10);
        Directory.CreateDirectory(Folder(Own, 20));
        File.CreateSymbolicLink(Path.Combine(Folder(Own, 20), "index.json"), "/nonexistent/index.json");
        var warnings = new List<string>();
        Assert.Equal(10, Load(Own, warnings.Add));
        Assert.Contains(Path.Combine(Folder(Own, 20), "index.json"), Assert.Single(warnings), StringComparison.Ordinal);
        Save(Own, 1, 30);
        Assert.Equal([30L], Steps(Own));
    }

    [Theory]
    [InlineData("step-000000010")]
    [InlineData("step-0000001٠")]
    [InlineData("step-00000010.bak")]
    public void Folders_with_similar_names_are_left_alone(string name)
    {
        Directory.CreateDirectory(Path.Combine(Own, name));
        Save(Own, 2, 10, 20, 30);
        Assert.Equal([30L, 20], Steps(Own));
        Assert.True(Directory.Exists(Path.Combine(Own, name)));
    }

    private static void Save(string place, int? keep, params long[] steps) => With(
        new CheckpointOptions(place) { Keep = keep, IsSynchronous = true, Warned = Assert.Fail },
        (checkpoints, model, optimizer) =>
        {
            foreach (long step in steps) checkpoints.Save(model, optimizer, new TrainingPosition { TotalSteps = step });
            return checkpoints.Latest;
        });

    private static long? Load(string place, Action<string>? warned = null) => With(
        new CheckpointOptions(place) { Resume = true, Warned = warned ?? (static _ => { }), Resumed = static _ => { } },
        static (checkpoints, model, optimizer) => checkpoints.Load(model, optimizer)?.TotalSteps);

    private static long? With(CheckpointOptions options, Func<TrainingCheckpoints, nn.Module, optim.Optimizer, long?> use)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using var strategy = new SingleProcess();
        strategy.Attach(model);
        using var checkpoints = new TrainingCheckpoints(options, strategy);
        return use(checkpoints, model, optimizer);
    }

    private static IReadOnlyList<long> Steps(string place) => Checkpoint.Steps(new FolderStorage(place));

    private static string Folder(string place, long step) => Path.Combine(place, $"step-{step:D8}");

    private static (string, string)[] Content(string folder) =>
        [.. Directory.GetFiles(folder).Order().Select(static file => (file, Convert.ToBase64String(File.ReadAllBytes(file))))];

    private void Damage(long step, string kind)
    {
        string part = Directory.GetFiles(Folder(Own, step), "part-*").Single();
        if (kind == "missing") File.Delete(part);
        else File.WriteAllText(kind == "index" ? Path.Combine(Folder(Own, step), "index.json") : part, "{");
    }
}
