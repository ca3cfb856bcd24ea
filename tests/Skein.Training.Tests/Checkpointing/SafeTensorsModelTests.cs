using System.Buffers.Binary;
using System.Text.Json;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Checkpointing;

/// <summary>Whole models in safetensors: tied weights, dtypes, shards, partial loads and large tensors.</summary>
public sealed class SafeTensorsModelTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-safetensors-model-").FullName;

    private string FileName => Path.Combine(directory, "model.safetensors");

    private string Index => $"{FileName}.index.json";

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("words.weight")]
    [InlineData("head.weight")]
    [InlineData("words.weight", "head.weight")]
    public async Task A_tied_weight_loads_and_resumes_under_any_of_its_names(params string[] names)
    {
        SafeTensors.Write(FileName, names.Select(static name => (name, arange(6f).reshape(3, 2))));
        using Sequential loaded = Tied(), resumed = Tied();
        SafeTensors.Load(FileName, loaded);
        Assert.All(loaded.parameters(), static parameter => Assert.Equal([0f, 1, 2, 3, 4, 5], parameter.data<float>().ToArray()));

        Checkpoint.Create(new FolderStorage(directory), SafeTensors.Read(FileName));
        using var data = new InMemoryDataset(arange(3), arange(3));
        await new Trainer(resumed, static parameters => optim.SGD(parameters, 0), Models.CrossEntropy)
        {
            Checkpoints = new CheckpointOptions(directory) { Resume = true, Resumed = static _ => { }, Warned = static _ => { } },
        }.FitAsync(data);
        Assert.Equal(Models.Parameters(loaded), Models.Parameters(resumed));
    }

    [Theory]
    [InlineData("head.weight", 3)]
    [InlineData("extra", 3)]
    [InlineData("head.weight", 4)]
    public void A_refused_file_leaves_the_model_unchanged(string second, int rows)
    {
        SafeTensors.Write(FileName, [("words.weight", zeros(3, 2)), (second, ones(rows, 2))]);
        using Sequential model = Tied();
        float[] before = Models.Parameters(model);
        MessageAssert.Names($"{FileName}…{second}", Assert.Throws<InvalidDataException>(() => SafeTensors.Load(FileName, model)).Message);
        Assert.Equal(before, Models.Parameters(model));
    }

    [Fact]
    public void A_partial_load_takes_what_matches_and_lists_the_rest()
    {
        SafeTensors.Write(FileName, [("0.weight", ones(2, 2)), ("1.weight", ones(7, 2)), ("1.bias", ones(7)), ("pooler", ones(1))]);
        using Sequential model = nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 3));
        float[] before = Models.Parameters(model);
        LoadResult result = SafeTensors.Load(FileName, model, strict: false);
        Assert.Equal([1f, 1, 1, 1, .. before[4..]], Models.Parameters(model));
        Assert.Equal(["0.bias"], result.MissingKeys);
        Assert.Equal(["pooler"], result.UnexpectedKeys);
        Assert.Equal(["1.weight", "1.bias"], result.MismatchedKeys);
        Assert.Equal(["1.bias"], SafeTensors.Read(FileName, static name => name.EndsWith("bias", StringComparison.Ordinal)).Select(Name));
        Assert.Throws<InvalidDataException>(() => SafeTensors.Load(FileName, Tied(), strict: false));
    }

    [Fact]
    public void Dtypes_are_kept_and_aligned_and_the_metadata_names_the_format()
    {
        ScalarType[] types = [ScalarType.Bool, float16, int8, float64, bfloat16, float32, uint8, int64, int16, int32];
        SafeTensors.Write(FileName, types.Select(static type => ($"{type}", tensor((float[])[1, 0, 1]).to(type))));
        byte[] file = File.ReadAllBytes(FileName);
        int length = (int)BinaryPrimitives.ReadUInt64LittleEndian(file);
        using JsonDocument header = JsonDocument.Parse(file.AsMemory(8, length));
        Assert.Equal("pt", header.RootElement.GetProperty("__metadata__").GetProperty("format").GetString());
        Dictionary<string, Tensor> read = SafeTensors.Read(FileName).ToDictionary();
        Assert.All(types, type =>
        {
            long begin = 8 + length + header.RootElement.GetProperty($"{type}").GetProperty("data_offsets")[0].GetInt64();
            Assert.Equal((type, 0), (read[$"{type}"].dtype, begin % type.ElementSize()));
            Assert.Equal([1f, 0, 1], read[$"{type}"].to(float32).data<float>().ToArray());
        });
    }

    [Fact]
    public void Shards_are_written_in_the_standard_layout_and_load_from_the_index_or_directory()
    {
        using Sequential model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 2));
        SafeTensors.WriteSharded(directory, model.state_dict().Select(static entry => (entry.Key, entry.Value)), maxShardBytes: 48);
        using JsonDocument index = JsonDocument.Parse(File.ReadAllText(Index));
        Assert.Equal(120, index.RootElement.GetProperty("metadata").GetProperty("total_size").GetInt32());
        Assert.Equal(
            [("0.weight", 1), ("0.bias", 2), ("1.weight", 2), ("1.bias", 3)],
            index.RootElement.GetProperty("weight_map").EnumerateObject().Select(static entry => (entry.Name, Enumerable.Range(1, 3)
                .Single(shard => entry.Value.GetString() == $"model-0000{shard}-of-00003.safetensors"))));
        foreach (string path in (string[])[Index, directory])
        {
            using Sequential other = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 2));
            SafeTensors.Load(path, other);
            Assert.Equal(Models.Parameters(model), Models.Parameters(other));
        }

        Assert.Throws<IOException>(() => SafeTensors.WriteSharded(directory, [("x", ones(1))], 48));
    }

    [Theory]
    [InlineData("""{"weight_map":{"x":"../shard"}}""")]
    [InlineData("""{"weight_map":{"x":"missing"}}""")]
    [InlineData("""{"weight_map":{"y":"shard"}}""")]
    [InlineData("""{"weight_map":{"x":null}}""")]
    [InlineData("""{"weight_map":[]}""")]
    [InlineData("{}")]
    public void A_bad_shard_index_is_refused_by_name(string json)
    {
        string index = Path.Combine(directory, "inner", "model.safetensors.index.json");
        foreach (string shard in (string[])["shard", "inner/shard"]) SafeTensors.Write(Path.Combine(directory, shard), [("x", ones(1))]);
        File.WriteAllText(index, json);
        MessageAssert.Names(index, Assert.Throws<InvalidDataException>(() => SafeTensors.Read(index).ToArray()).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public void A_tensor_above_2_GiB_is_written_and_read()
    {
        const long Length = (1L << 29) + 3;
        using DisposeScope scope = NewDisposeScope();
        Tensor large = zeros(Length), places = tensor((long[])[0, 1L << 28, (1L << 29) - 1, 1L << 29, Length - 1]);
        large.index_copy_(0, places, arange(1f, 6f));
        SafeTensors.Write(FileName, [("large", large), ("after", tensor(7f))]);
        large.Dispose();
        Dictionary<string, Tensor> read = SafeTensors.Read(FileName).ToDictionary();
        Assert.Equal([1f, 2, 3, 4, 5], read["large"].index_select(0, places).data<float>().ToArray());
        Assert.Equal((15f, 7f), (read["large"].sum().item<float>(), read["after"].item<float>()));
    }

    private static string Name((string Name, Tensor Value) entry) => entry.Name;

    private static Sequential Tied()
    {
        (Embedding words, Linear head) = (nn.Embedding(3, 2), nn.Linear(2, 3, hasBias: false));
        head.weight = words.weight!;
        return nn.Sequential(("words", words), ("head", head));
    }
}
