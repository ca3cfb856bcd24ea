using System.Text;
using System.Text.Json;
using Skein.Data.Storage;
using Skein.Jobs.Settings;
using Skein.Workloads.Blending;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Trees;

/// <summary>Blends at the limits of their formats, which the tests lower.</summary>
public sealed class LargeBlendTests : IDisposable
{
    private readonly TreeTable table = new();

    public void Dispose() => table.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Large_members_resume_to_the_files_of_small_ones()
    {
        string data = table.Write(0, 60, "amount,city");
        await TrainAsync(data, "small", "--max-steps", "3");

        ModelSizes.Current = new() { LargestInJson = 0 };
        await TrainAsync(data, "large", "--max-steps", "1");
        await TrainAsync(data, "large", "--max-steps", "3", "--resume");

        Assert.Equal(ReadWeights("small"), ReadWeights("large"));

        byte[] ReadWeights(string run) => File.ReadAllBytes(table.PathOf($"{run}/model/model.safetensors"));
    }

    [Fact]
    public void Only_a_small_member_is_Base64()
    {
        Dictionary<string, byte[]> tensors = new() { ["trees.txt"] = Encoding.UTF8.GetBytes(new string('\n', 3000)), ["empty"] = [] };
        byte[] small = PackedMember.Pack(tensors);

        ModelSizes.Current = new() { LargestInJson = 1000 };
        byte[] large = PackedMember.Pack(tensors);

        Assert.Equal(JsonSerializer.SerializeToUtf8Bytes(tensors), small);
        Assert.InRange(large.Length, 3000, 3100);
        Assert.Equal(tensors, PackedMember.Unpack(small));
        Assert.Equal(tensors, PackedMember.Unpack(large));
        Assert.Throws<InvalidDataException>(() => PackedMember.Unpack(small[..100]));
        Assert.Throws<InvalidDataException>(() => PackedMember.Unpack(large[..100]));

        large[Array.IndexOf(large, (byte)'1')] = (byte)'2';
        Assert.Contains("upgrade Skein", Assert.Throws<InvalidDataException>(() => PackedMember.Unpack(large)).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_candidate_whose_weights_cannot_be_saved_is_left_out_before_training()
    {
        ModelSizes.Current = new() { LargestModel = 100 };
        JobSpec job = new() { Workload = table.Write(3, 100), Target = "y", Model = "auto" };

        using TaskData data = new AutoTask().Prepare(job.ToTaskOptions(ReadingGroup.Alone));

        string[] notes = [.. data.Report.Where(static line => line.Contains("leaves out", StringComparison.Ordinal))];
        Assert.Contains(notes, static note => note.Contains("linear, because its weights", StringComparison.Ordinal));
        Assert.DoesNotContain(notes, static note => note.Contains("least-squares", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(1000, 2, 1)]
    [InlineData(255, 2, 0)]
    [InlineData(243, 1, 1)]
    [InlineData(8, 0, 0)]
    public void The_state_of_a_blend_has_the_whole_candidates_that_fit(int limit, int steps, int earlyFits)
    {
        var state = new BlendState(7, Splits: 2, [[[1, 2, 3], [4, 5, 6, 7, 8, 9, 10]], [new byte[10], new byte[200]]], [("mlp/0", [9])]);

        byte[] packed = state.Pack(limit);

        var read = BlendState.Unpack(packed);
        Assert.InRange(packed.Length, 8, limit);
        Assert.Equal((7u, 2), (read.Checksum, read.Splits));
        Assert.Equal(state.Steps.Take(steps), read.Steps);
        Assert.Equal(state.EarlyFits.Take(earlyFits).Select(Describe), read.EarlyFits.Select(Describe));

        static string Describe((string Name, byte[] Member) fit) => $"{fit.Name} {Convert.ToHexString(fit.Member)}";
    }

    [Fact]
    public void A_members_length_is_checked_before_it_allocates()
    {
        byte[] packed = new BlendState(7, Splits: 1, [[[1, 2, 3]]], []).Pack(limit: 100);
        BitConverter.GetBytes(int.MaxValue).CopyTo(packed, 8);

        Assert.Throws<InvalidDataException>(() => BlendState.Unpack(packed));
    }

    private Task<JsonElement> TrainAsync(string data, string run, params string[] options) =>
        NewTaskTests.JsonAsync(["train", data, "--target", "y", "--model", "auto", "--run-dir", table.PathOf(run), .. options]);
}
