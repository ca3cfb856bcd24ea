using System.Buffers.Binary;
using System.Runtime.InteropServices;
using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary><c>skein checkpoint</c>: what it shows, finds and writes, against files that are read by hand.</summary>
public sealed class CheckpointCommandTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-checkpoint-command-").FullName;

    public CheckpointCommandTests() => Checkpoint.Create(
        new FolderStorage(Here("run/checkpoints")),
        [("0.weight", arange(6, float32).reshape(2, 3)), ("0.bias", tensor((float[])[0.5f, -1]))]);

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_run_its_folder_and_one_step_name_the_same_checkpoint()
    {
        foreach (string place in (string[])["run", "run/checkpoints", "run/checkpoints/step-00000000/"])
        {
            JsonElement list = await JsonAsync("list", Here(place));
            JsonElement one = Assert.Single(list.GetProperty("checkpoints").EnumerateArray());
            Assert.Equal(
                (0, true, 1),
                (one.GetProperty("step").GetInt64(), one.GetProperty("complete").GetBoolean(), one.GetProperty("world_size").GetInt32()));
            JsonElement found = await JsonAsync("inspect", Here(place));
            Assert.Equal(Here("run/checkpoints/step-00000000"), found.GetProperty("checkpoint").GetString());
            Assert.Equal(
                ["model.0.bias F32 [2] replicated", "model.0.weight F32 [2,3] replicated"],
                found.GetProperty("tensors").EnumerateArray().Select(static tensor => string.Join(
                    ' ', new[] { "name", "dtype", "shape", "rule" }.Select(member => tensor.GetProperty(member).ToString()))));
        }
    }

    [Theory]
    [InlineData("--resume-from", "run/checkpoints/step-00000007")]
    [InlineData("--resume", "--checkpoint-dir", "run")]
    [InlineData("--resume", "--checkpoint-dir", "run/checkpoints/step-00000000")]
    public async Task A_resume_that_would_find_nothing_is_refused_before_the_run_starts(params string[] words)
    {
        string named = Here(words[^1]).Replace("/step-", "…step-", StringComparison.Ordinal);
        await InProcess.RefusesAsync($"…{named}…", ["train", "--run-dir", Here("new"), .. words[..^1], Here(words[^1])]);
        Assert.False(Directory.Exists(Here("new")));
    }

    [Fact]
    public async Task A_model_comes_out_as_one_file_and_back_in()
    {
        string file = Here("model.safetensors");
        await JsonAsync("convert", Here("run"), "--to", file);
        byte[] bytes = File.ReadAllBytes(file);
        int values = 8 + (int)BinaryPrimitives.ReadUInt64LittleEndian(bytes);
        using JsonDocument header = JsonDocument.Parse(bytes.AsMemory(8, values - 8));
        int[] place = header.RootElement.GetProperty("0.weight").GetProperty("data_offsets").Deserialize<int[]>()!;
        Assert.Equal([2, 3], header.RootElement.GetProperty("0.weight").GetProperty("shape").Deserialize<int[]>()!);
        Assert.Equal([0f, 1, 2, 3, 4, 5], MemoryMarshal.Cast<byte, float>(bytes.AsSpan()[(values + place[0])..(values + place[1])]));

        await JsonAsync("convert", "--from", file, "--output", Here("back"));
        await JsonAsync("reshard", Here("back"), "--ranks", "3", "--output", Here("three"));
        Assert.Equal(3, Directory.GetFiles(Here("three/step-00000000"), "part-*-of-3-*.safetensors").Length);
        JsonElement same = await JsonAsync("diff", Here("run"), Here("three"));
        Assert.True(same.GetProperty("equal").GetBoolean());
    }

    [Fact]
    public async Task A_converted_model_names_the_server_tables_that_it_lacks()
    {
        using Tensor weight = ones(2), rows = ones(3, 2);
        var tensors = new Dictionary<string, Tensor> { ["model.weight"] = weight, [StateTensor.NameOf("table.rows", "users")] = rows };
        Checkpoint.Create(new FolderStorage(Here("served")), tensors, position: default, "parameter-server");
        (int code, _, string[] errors) = await InProcess.RunAsync("checkpoint", "convert", Here("served"), "--to", Here("m.safetensors"));
        Assert.Equal(0, code);
        Assert.Matches("'users'.*FullState", Assert.Single(errors));
    }

    [Fact]
    public async Task What_differs_is_listed_with_its_largest_difference()
    {
        Checkpoint.Create(
            new FolderStorage(Here("other")), [("0.weight", arange(6, float32).mul(1.5).reshape(2, 3)), ("1.weight", ones(1))]);
        (int code, string[] output, _) = await InProcess.RunAsync("checkpoint", "diff", Here("run"), Here("other"));
        Assert.Equal(0, code);
        Assert.Equal(
            ["model.0.bias    only in the first", "model.0.weight  differs by up to 2.5", "model.1.weight  only in the second"], output);
    }

    [Fact]
    public async Task A_flipped_bit_ends_verify_with_the_file_and_the_tensor()
    {
        Assert.Equal(0, (await InProcess.RunAsync("checkpoint", "verify", Here("run"))).ExitCode);
        string part = Directory.GetFiles(Here("run/checkpoints/step-00000000"), "*.safetensors").Single();
        byte[] bytes = File.ReadAllBytes(part);
        bytes[^1] ^= 1;
        File.WriteAllBytes(part, bytes);
        (int code, string[] output, string[] errors) = await InProcess.RunAsync("checkpoint", "verify", Here("run"));
        Assert.Equal(1, code);
        Assert.Empty(output);
        string file = part.Replace('\\', '/');
        Assert.Matches($"^skein: {Regex.Escape(file)}: model\\.0\\.(weight|bias) is damaged: ", Assert.Single(errors).Replace('\\', '/'));

        File.Delete(part);
        (code, _, errors) = await InProcess.RunAsync("checkpoint", "verify", Here("run"));
        Assert.Equal(1, code);
        Assert.StartsWith($"skein: {file} is missing", Assert.Single(errors).Replace('\\', '/'), StringComparison.Ordinal);
        Assert.Contains("no: ", (await InProcess.RunAsync("checkpoint", "list", Here("run"))).Output[^1], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("there is no folder …absent", "inspect", "absent")]
    [InlineData("--step is 3, but …step-00000000 is the checkpoint of…", "inspect", "run/checkpoints/step-00000000", "--step", "3")]
    [InlineData("…DIR --to FILE…--from FILE --output DIR…", "convert", "run")]
    [InlineData("there is no file …absent", "convert", "--from", "absent", "--output", "new")]
    [InlineData("--ranks is 0: … 1", "reshard", "run", "--ranks", "0", "--output", "new")]
    [InlineData("--s3-endpoint is 'here': give http…", "list", "s3://bucket", "--s3-endpoint", "here")]
    [InlineData("…s3://BUCKET…", "list", "s3:///prefix", "--s3-endpoint", "http://localhost:1")]
    public Task What_makes_no_sense_is_refused(string message, params string[] words) =>
        InProcess.RefusesAsync(message, ["checkpoint", words[0], .. words[1..].Select(Placed)]);

    [Theory]
    [InlineData("no complete checkpoint of step 7; it has folders for steps 0", "inspect", "run", "--step", "7")]
    [InlineData("has no complete checkpoint", "inspect", ".")]
    [InlineData("not a safetensors file", "convert", "--from", "text", "--output", "new")]
    [InlineData("as a state_dict", "convert", "--from", "zip", "--output", "new")]
    [InlineData("there is a step-00000000 in", "reshard", "run", "--ranks", "2", "--output", "run/checkpoints")]
    public async Task What_is_not_there_or_something_else_is_one_line(string message, params string[] words)
    {
        File.WriteAllText(Here("text"), "a text, which is no model");
        File.WriteAllText(Here("zip"), "PK, and nothing of an archive");
        (int code, string[] output, string[] errors) = await InProcess.RunAsync(["checkpoint", words[0], .. words[1..].Select(Placed)]);
        Assert.Equal(1, code);
        Assert.Empty(output);
        Assert.Contains(message, Assert.Single(errors), StringComparison.Ordinal);
    }

    private static async Task<JsonElement> JsonAsync(params string[] words)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync(["checkpoint", .. words, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        using JsonDocument json = JsonDocument.Parse(Assert.Single(output));
        return json.RootElement.Clone();
    }

    private string Placed(string word) =>
        word is "absent" or "new" or "text" or "zip" or "." || word.StartsWith("run", StringComparison.Ordinal) ? Here(word) : word;

    // As in a bucket, a slash precedes the step in a checkpoint's name on every system.
    private string Here(string path) => Path.GetFullPath(path, directory).Replace(@"\step-", "/step-", StringComparison.Ordinal);
}
