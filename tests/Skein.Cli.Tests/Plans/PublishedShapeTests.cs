using System.Text.Json.Nodes;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Backends;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies.Sharded;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretrained.Families;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>A published model of each family at full size. Its weights are a sparse file, where each tensor ends with a 1.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "Linux")]
public sealed class PublishedShapeTests : IDisposable
{
    private const int Workers = 32;
    private const ushort BFloat16One = 0x3F80;

    private static readonly Dictionary<string, (long Parameters, JsonObject Config)> Published = new()
    {
        ["Llama-3-8B"] = (8_030_261_248, Decoder("llama", 128_256, 4096, 14_336, layers: 32, heads: (32, 8))),
        ["Mistral-7B"] = (7_241_732_096, Decoder("mistral", 32_000, 4096, 14_336, layers: 32, heads: (32, 8))),
        ["Qwen2.5-7B"] = (7_615_616_512, Decoder("qwen2", 152_064, 3584, 18_944, layers: 28, heads: (28, 4))),
        ["Qwen3-8B"] = (8_190_735_360, Decoder("qwen3", 151_936, 4096, 12_288, layers: 36, heads: (32, 8))),
        ["Gemma-3-4B"] = (3_880_263_168, Decoder("gemma3_text", 262_208, 2560, 10_240, layers: 34, heads: (8, 4), isTied: true)),
        ["Phi-4-mini"] = (3_836_021_760, Decoder("phi3", 200_064, 3072, 8192, layers: 32, heads: (24, 8), isTied: true)),
        ["SmolLM3-3B"] = (3_075_098_624, Decoder("smollm3", 128_256, 2048, 11_008, layers: 36, heads: (16, 4), isTied: true)),
        ["GPT-2-XL"] = (1_557_611_200, new() { ["model_type"] = "gpt2", ["n_embd"] = 1600, ["n_layer"] = 48, ["n_head"] = 25 }),
        // With a classifier of two labels.
        ["BERT-large"] = (335_143_938, LargeEncoder("bert", 30_522, positions: 512, tokenTypes: 2)),
        ["XLM-RoBERTa-large"] = (559_892_482, LargeEncoder("xlm-roberta", 250_002, positions: 514, tokenTypes: 1)),
        ["DistilBERT"] = (66_955_010, new() { ["model_type"] = "distilbert" }),
    };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-shapes-").FullName;

    public static TheoryData<string> Names => [.. Published.Keys];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void Every_family_is_listed() => Assert.Equal(
        PretrainedFamily.All.Select(static family => family.Type).Order(),
        Published.Values.Select(static model => $"{model.Config["model_type"]}").Order());

    [Theory]
    [MemberData(nameof(Names))]
    [Trait("Duration", "Long")]
    public void The_last_rank_loads_its_shard_of_the_largest_unit(string name)
    {
        WriteConfig(name, folder);
        WriteWeights();
        var pretrained = PretrainedModel.Open(folder);
        using nn.Module model = pretrained.Family == ModelFamily.Bert
            ? pretrained.CreateClassifier(labels: 2, deferWeights: true)
            : pretrained.CreateLanguageModel(deferWeights: true);

        IReadOnlyList<UnitPlan> units = UnitPlan.Of(model, new());

        Assert.Equal(Published[name].Parameters, units.Sum(CountParameters));
        Ranks.Run(Workers, TransportKind.Tcp, group =>
        {
            if (group.Rank < Workers - 1) return;
            using var scope = NewDisposeScope();
            using var unit = new ShardedUnit(new HostBackend(group), units.MaxBy(CountParameters)!, new());
            int ends = Enumerable.Range(0, unit.Parameters.Count).Count(index => unit.CountInShard(index, group.Rank) > 0);
            Assert.Equal(ends, unit.Shard.Flat.sum().item<float>());
        });
    }

    /// <summary>Writes a model's <c>config.json</c>, and returns its path.</summary>
    internal static string WriteConfig(string name, string folder) =>
        TaskSamples.Lines(folder, PretrainedModel.ConfigFile, [Published[name].Config.ToJsonString()]);

    private static long CountParameters(UnitPlan unit) => unit.Parameters.Sum(static entry => entry.Parameter.numel());

    private static JsonObject Decoder(
        string type, int vocabulary, int width, int inner, int layers, (int Query, int KeyValue) heads, bool isTied = false) => new()
        {
            ["model_type"] = type,
            ["vocab_size"] = vocabulary,
            ["hidden_size"] = width,
            ["intermediate_size"] = inner,
            ["num_hidden_layers"] = layers,
            ["num_attention_heads"] = heads.Query,
            ["num_key_value_heads"] = heads.KeyValue,
            ["tie_word_embeddings"] = isTied,
        };

    private static JsonObject LargeEncoder(string type, int vocabulary, int positions, int tokenTypes) => new()
    {
        ["model_type"] = type,
        ["vocab_size"] = vocabulary,
        ["hidden_size"] = 1024,
        ["intermediate_size"] = 4096,
        ["num_hidden_layers"] = 24,
        ["num_attention_heads"] = 16,
        ["max_position_embeddings"] = positions,
        ["type_vocab_size"] = tokenTypes,
    };

    private void WriteWeights()
    {
        var config = ModelConfig.Of(SettingsFile.Read(Path.Combine(folder, PretrainedModel.ConfigFile)));
        List<SafeTensor> tensors = [];
        foreach (MappedModule module in config.Family.MapModules(config.Shape).Where(static module => module is { Part: 0, IsHead: false }))
        {
            if (module.Stored == MappedModule.LanguageHead && config.Shape.TiesEmbeddings) continue;
            foreach (string parameter in module.Parameters)
            {
                long[] shape = module.StoredShape(parameter);
                long begin = tensors.Count == 0 ? 0 : tensors[^1].End;
                long bytes = sizeof(ushort) * shape.Aggregate(static (a, b) => a * b);
                tensors.Add(new($"{module.Stored}.{parameter}", ScalarType.BFloat16, shape, begin, begin + bytes));
            }
        }

        byte[] header = SafeTensorsHeader.Write(tensors);
        using var file = new BinaryWriter(File.Create(Path.Combine(folder, "model.safetensors")));
        file.Write(header.LongLength);
        file.Write(header);
        foreach (SafeTensor tensor in tensors)
        {
            file.BaseStream.Position = sizeof(long) + header.Length + tensor.End - sizeof(ushort);
            file.Write(BFloat16One);
        }
    }
}
