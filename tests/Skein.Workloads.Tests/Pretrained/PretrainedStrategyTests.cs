using Skein.Collectives;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

[Trait("Kind", "Numeric")]
public sealed class PretrainedStrategyTests : IDisposable
{
    private readonly Fixtures fixtures = new();

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [InlineData("llama3", "data", false)]
    [InlineData("llama3", "zero3", false)]
    [InlineData("llama3", "zero3", true)]
    [InlineData("gpt2", "zero3", false)]
    [InlineData("bert", "zero3", false)]
    [InlineData("mistral", "zero2", false)]
    [InlineData("llama3", "pipeline", false)]
    [InlineData("bert", "pipeline", false)]
    [InlineData("qwen3", "tensor", false)]
    [InlineData("qwen3", "sequence", false)]
    [InlineData("gpt2", "tensor", false)]
    [InlineData("bert", "tensor", false)]
    [InlineData("gemma3", "sequence", false)]
    [InlineData("phi4", "zero3", true)]
    [InlineData("smollm3", "pipeline", false)]
    [InlineData("xlm-roberta", "tensor", false)]
    [Trait("Tier", "Full")]
    public void Deferred_model_on_two_ranks_trains_like_one_process(string name, string kind, bool withLora)
    {
        string folder = fixtures.Copy(name), saved = Path.Combine(fixtures.Scratch, "saved");
        Fixtures.Edit(folder, "config.json", """
            {"resid_pdrop": 0, "embd_pdrop": 0, "attn_pdrop": 0, "hidden_dropout_prob": 0, "attention_probs_dropout_prob": 0}
            """);
        var pretrained = PretrainedModel.Open(folder);
        // In float64, the reference does not depend on how this processor's kernels round.
        using nn.Module<Tensor, Tensor> whole = Fixtures.Create(pretrained).to(float64);
        Train(name, whole, new SingleProcess(), withLora);

        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using nn.Module<Tensor, Tensor> model = Fixtures.Create(pretrained, deferWeights: true).to(CPU);
            using Strategy strategy = Create(kind, group, pretrained);
            Train(name, model, strategy, withLora);
            if (group.Rank == 0) pretrained.Save(saved, model, new() { State = strategy.FullState(model) });
            else foreach (var _ in strategy.FullState(model)) { }
        });

        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> loaded = Fixtures.Create(PretrainedModel.Open(saved));
        Dictionary<string, Tensor> before = Fixtures.ExpectedTensors(name);
        Tensor expected = whole.call(before["input_ids"]);
        // Ten times the distance from float64 of one process in float32: 9e-5 for gemma3, whose steps amplify rounding, else up to 9e-6.
        Fixtures.AssertClose(expected, loaded.call(before["input_ids"]), name == "gemma3" ? 1e-3 : 1e-4);
        Assert.True((expected - before["logits"]).abs().max().ToDouble() > 0.01);
    }

    public static MatrixTheoryData<string, bool> LanguageModels => new(Fixtures.LanguageModels, [false, true]);

    // On two ranks, an all-reduce sends as many bytes as its tensor has, and so do an all-gather and a reduce-scatter together.
    [Theory]
    [MemberData(nameof(LanguageModels))]
    public void A_tensor_parallel_block_all_reduces_its_activations_four_times(string name, bool isSequenceParallel)
    {
        const int Rows = 16, Positions = 8;
        PretrainedModel pretrained = Fixtures.Open(name);
        GptConfiguration shape = pretrained.Config.Shape;
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using nn.Module<Tensor, Tensor> model = Fixtures.Create(pretrained);
            using Strategy strategy = Create(isSequenceParallel ? "sequence" : "tensor", group, pretrained);
            using var optimizer = optim.SGD(model.parameters(), 0);
            strategy.Attach(model, optimizer);
            using DisposeScope scope = NewDisposeScope();
            long before = group.BytesSent;

            model.call(zeros(Rows, Positions, int64)).sum().backward();

            double allReduces = (double)(group.BytesSent - before) / (Rows * Positions * shape.Width * sizeof(float));
            // The embedding and the output projection add one each.
            Assert.Equal((4 * shape.Layers) + 2, allReduces, 0.4);
            strategy.Step(optimizer);
        });
    }

    [Theory]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    public void Each_element_is_read_by_exactly_one_rank(string kind)
    {
        const int Width = 32, Layers = 4;
        long[] read = new long[2];
        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using Sequential model = nn.Sequential(Enumerable.Range(0, Layers)
                .Select(static nn.Module<Tensor, Tensor> (_) => nn.Linear(nn.Parameter(zeros(Width, Width)))));
            foreach (Parameter parameter in model.parameters())
            {
                DeferredWeights.Defer(parameter, (start, count) =>
                {
                    read[group.Rank] += count;
                    return arange(start, start + count, float32);
                });
            }

            using Strategy strategy = Create(kind, group, null);
            strategy.Attach(model);
            strategy.Attach(model);

            using Tensor expected = arange(Width * Width, float32).view(Width, Width);
            Assert.Equal(Layers, strategy.FullParameters(model).Count(entry => entry.Value.Equals(expected)));
        });

        Assert.Equal([Layers * Width * Width / 2, Layers * Width * Width / 2], read);
    }

    [Fact]
    public void Deferred_model_holds_one_element_for_each_parameter()
    {
        using nn.Module<Tensor, Tensor> model = Fixtures.Open("llama2").CreateLanguageModel(deferWeights: true);

        Assert.All(model.parameters(), static parameter => Assert.All(parameter.stride(), static stride => Assert.Equal(0, stride)));
    }

    [Fact]
    public void Cast_model_stays_deferred_and_loads_the_rounded_weights()
    {
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open("gpt2");
        using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel(deferWeights: true);
        using nn.Module<Tensor, Tensor> expected = pretrained.CreateLanguageModel().to(bfloat16);
        Tensor ids = Fixtures.ExpectedTensors("gpt2")["input_ids"];

        DeferredWeights.Cast(model, bfloat16);
        Assert.All(model.parameters(), static parameter => Assert.Equal((bfloat16, 0), (parameter.dtype, parameter.stride(0))));
        DeferredWeights.Load(model);

        Fixtures.AssertClose(expected.call(ids), model.call(ids), 0);
    }

    private static Strategy Create(string kind, ProcessGroup group, PretrainedModel? pretrained) => kind switch
    {
        "data" => new DataParallel(group),
        "zero2" => new ShardedDataParallel(group, new() { Stage = ZeroStage.Gradients }),
        "zero3" => new ShardedDataParallel(group),
        "pipeline" => new PipelineParallel(group, new() { LayersPerChunk = [2, 2] }),
        _ => new TensorParallel(group, pretrained!.CreateTensorParallelPlan() with { SequenceParallel = kind == "sequence" }),
    };

    private static void Train(string name, nn.Module<Tensor, Tensor> model, Strategy strategy, bool withLora)
    {
        if (withLora) Lora.Apply(model, new() { Rank = 2 });
        Tensor tokens = arange(4 * 9).mul(7).remainder(96).view(4, 9);
        using InMemoryDataset data = Fixtures.Classifiers.Contains(name)
            ? new(Fixtures.ExpectedTensors(name)["pairs"], tensor((long[])[0, 1, 2, 0]))
            : new(tokens.narrow(1, 0, 8), tokens.narrow(1, 1, 8));
        var trainer = new Trainer(
            model, static parameters => optim.SGD(parameters, 0.05),
            static Tensor (logits, labels) => nn.functional.cross_entropy(logits.flatten(0, -2), labels.flatten()))
        {
            Strategy = strategy,
            BatchSize = 4,
        };
        trainer.FitAsync(data, 3, TestContext.Current.CancellationToken).Wait();
        model.eval();
    }
}
