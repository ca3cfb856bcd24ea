using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Data.Prediction;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Kernels.CrossEntropy;
using Skein.Training.Kernels.Products;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>Whatever saves memory must give the results of a float32 model with whole logits and one example in each row.</summary>
[Trait("Tier", "Full")]
public sealed class LanguageMemoryTests : IDisposable
{
    private static readonly Objective Plain = new(static (logits, labels) => LossSum.CrossEntropy(logits, labels));

    private readonly Fixtures fixtures = new();

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [MemberData(nameof(PretrainedModelTests.LanguageModels), MemberType = typeof(PretrainedModelTests))]
    public void Each_example_of_a_packed_row_has_its_own_logits(string name)
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Fixtures.Open(name).CreateLanguageModel();
        Tensor[] examples = Fixtures.ExpectedTensors(name)["input_ids"].split([3, 9, 1, 2, 5], 1);
        Tensor positions = cat([.. examples.Select(static ids => arange(ids.shape[1]))]).unsqueeze(0);

        Fixtures.AssertClose(cat([.. examples.Select(model.call)], 1), model.call(stack([cat(examples, 1), positions], 1)));
    }

    [Theory]
    [InlineData("llama3", ScalarType.BFloat16)]
    [InlineData("mistral", ScalarType.Float16)]
    [InlineData("gemma3", ScalarType.BFloat16)]
    public void Stored_dtype_is_kept_and_gives_the_float32_logits(string name, ScalarType stored)
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Fixtures.Open(name).LoadLanguageModel(WeightDtype.AsStored);
        Dictionary<string, Tensor> expected = Fixtures.ExpectedTensors(name);

        Assert.All(model.parameters().Where(static one => one.dim() == 2), matrix => Assert.Equal(stored, matrix.dtype));
        Fixtures.AssertClose(expected["logits"], model.call(expected["input_ids"]));
    }

    [Theory]
    [InlineData(3, ScalarType.Float32, 1e-5)]
    [InlineData(9, ScalarType.Float32, 1e-5)]
    [InlineData(9, ScalarType.BFloat16, 2e-2)]
    public void Half_weights_of_several_blocks_give_the_outputs_and_gradients_of_float32(int rows, ScalarType type, double tolerance)
    {
        using var scope = NewDisposeScope();
        using Linear half = nn.Linear(1030, 4100, dtype: bfloat16);
        Tensor weight = half.weight.detach().to(float32).requires_grad_(), input = randn(1, rows, 1030).to(type).requires_grad_();
        Tensor wide = input.detach().to(float32, copy: true).requires_grad_(), gradient = randn(1, rows, 4100).to(type);
        Tensor expected = nn.functional.linear(wide, weight, half.bias!.detach().to(float32)), actual = HalfLinear.Call(half, input);
        expected.backward([gradient.to(float32)]);
        actual.backward([gradient]);

        Fixtures.AssertClose(expected, actual, 5 * tolerance);
        Fixtures.AssertClose(wide.grad!, input.grad!, 5 * tolerance);
        Fixtures.AssertClose(weight.grad!, half.weight.grad!, 0.1);
    }

    [Fact]
    public void Several_chunks_train_like_whole_logits()
    {
        // 2²⁵ logits are 128 positions of this vocabulary.
        var shape = new GptConfiguration { Vocabulary = 1 << 18, Context = 8, Layers = 1, Width = 2, Heads = 1, TiesEmbeddings = true };
        using var scope = NewDisposeScope();
        using Gpt whole = new(shape), chunked = new(shape);
        chunked.load_state_dict(whole.state_dict());
        Tensor tokens = arange(17 * 8).mul(1009).view(17, 8);
        using InMemoryDataset data = new(tokens, tokens.flip(1).masked_fill(tokens.lt(3000), -100));

        AssertSame(
            Train(whole, Plain, data, new SingleProcess(), steps: 1),
            Train(chunked, ChunkedCrossEntropy.Objective, data, new SingleProcess(), steps: 1));
        Assert.All(whole.parameters().Zip(chunked.parameters()), static pair => Fixtures.AssertClose(pair.First, pair.Second, 1e-5));
    }

    [Theory]
    [InlineData("llama3", "overlap", false)]
    [InlineData("llama3", "zero3", false)]
    [InlineData("gemma3", "zero3", true)]
    [InlineData("llama3", "units", false)]
    [InlineData("llama3", "1f1b", false)]
    [InlineData("phi3", "zero-bubble", true)]
    [InlineData("smollm3", "zero-bubble", false)]
    [InlineData("gpt2", "sequence", false)]
    public void Packed_rows_with_checkpointing_and_a_chunked_loss_have_the_plain_losses(string name, string kind, bool withLora)
    {
        using var scope = NewDisposeScope();
        string folder = fixtures.Copy(name);
        Fixtures.Edit(folder, "config.json", """{"resid_pdrop": 0, "embd_pdrop": 0, "attn_pdrop": 0}""");
        var pretrained = PretrainedModel.Open(folder);
        // The first two examples, which are one micro-batch, have no label at all.
        Tensor tokens = arange(8 * 6).mul(7).remainder(96).view(8, 6);
        Tensor labels = tokens.flip(1).masked_fill(tokens.remainder(3).eq(0).logical_or(arange(8).lt(2).unsqueeze(1)), -100);
        using InMemoryDataset examples = new(tokens, labels);
        using InMemoryDataset packed = new(stack([tokens.view(4, 12), arange(6).repeat(4, 2)], 1), labels.view(4, 12));
        using nn.Module<Tensor, Tensor> whole = Create(WeightDtype.Float32, defer: false);
        double[] expected = Train(whole, Plain, examples, new SingleProcess());

        Ranks.Run(2, TransportKind.Tcp, group =>
        {
            using nn.Module<Tensor, Tensor> model = Create(withLora ? WeightDtype.AsStored : WeightDtype.Float32, defer: true);
            if (kind != "units") ActivationCheckpointing.Apply(model);
            int accumulation = kind == "overlap" ? 1 : 2;
            AssertSame(expected, Train(model, ChunkedCrossEntropy.Objective, packed, StrategyOf(group), accumulation: accumulation));
        });

        nn.Module<Tensor, Tensor> Create(WeightDtype dtype, bool defer)
        {
            nn.Module<Tensor, Tensor> model = pretrained.LoadLanguageModel(dtype, defer);
            if (withLora) Lora.Apply(model, new() { Rank = 2 });
            return model;
        }

        Strategy StrategyOf(ProcessGroup group) => kind switch
        {
            "overlap" => new DataParallel(group, new() { Overlap = true, BucketBytes = 256, FirstBucketBytes = 256 }),
            "zero3" => new ShardedDataParallel(group),
            "units" => new ShardedDataParallel(group, new() { Units = static (_, module) => module is Linear or Embedding }),
            "sequence" => new TensorParallel(group, pretrained.CreateTensorParallelPlan() with { SequenceParallel = true }),
            _ => new PipelineParallel(group, new() { LayersPerChunk = [2, 2], Schedule = PipelineSchedule.Parse(kind) }),
        };
    }

    [Fact]
    public void Only_learned_positions_are_projected()
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Fixtures.Open("qwen3").CreateLanguageModel();
        List<long> projected = [];
        model.modules().OfType<Linear>().Last().register_forward_hook((_, _, logits) =>
        {
            projected.Add(logits.numel() / 96);
            return logits;
        });
        Tensor tokens = arange(24).view(4, 6);
        using InMemoryDataset data = new(tokens, tokens.masked_fill(tokens.ge(5), -100));

        Train(model, ChunkedCrossEntropy.Objective.Watched(static _ => { }), data, new SingleProcess(), steps: 1);

        Assert.Equal([5, 5], projected);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Model_and_adapter_are_saved_after_the_base_folder_has_moved(bool isClassifier)
    {
        string name = isClassifier ? "bert" : "llama3", folder = fixtures.Copy(name), saved = Path.Combine(fixtures.Scratch, "model");
        var pretrained = PretrainedModel.Open(folder);
        using nn.Module<Tensor, Tensor> model = Fixtures.Create(pretrained);
        Lora.Apply(model);
        Directory.Move(folder, folder + "-moved");

        ModelFolder.Write(
            saved,
            isClassifier
                ? FineTunedModel.Describe(pretrained, 8, "text", new Target("topic") { Labels = pretrained.Labels })
                : FineTunedModel.Describe(pretrained, 8, "documents"),
            model);

        Fixtures.AssertLogitsOf(name, saved);
        Assert.Equal(Fixtures.Open(name).Tokenizer.Encode("the fox"), PretrainedModel.Open(saved).Tokenizer.Encode("the fox"));
        Assert.True(File.Exists(Path.Combine(saved, "adapter", "adapter_model.safetensors")));
        Assert.False(Path.Exists(saved + "-adapter"));
    }

    [Fact]
    public void Adapter_is_kept_when_the_merged_model_cannot_be_written()
    {
        PretrainedModel pretrained = Fixtures.Open("llama3");
        using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel();
        Lora.Apply(model, new() { Rank = 3, Targets = ["query"] });
        string saved = Path.Combine(fixtures.Scratch, "model");
        File.WriteAllText(saved, "in the way");

        var error = Assert.Throws<IOException>(() => ModelFolder.Write(saved, FineTunedModel.Describe(pretrained, 8, "documents"), model));

        Assert.Contains(saved + "-adapter", error.Message);
        Assert.Equal(4, SafeTensors.List(Path.Combine(saved + "-adapter", "adapter_model.safetensors")).Count);
    }

    private static void AssertSame(double[] expected, double[] actual) =>
        Assert.Equal(expected, actual, static (a, b) => Math.Abs(a - b) <= 2e-5 * a);

    // Returns the loss of each step on all the data, and then that of an evaluation.
    private static double[] Train(
        nn.Module<Tensor, Tensor> model, Objective objective, InMemoryDataset data, Strategy strategy, int steps = 3, int accumulation = 1)
    {
        using Strategy owned = strategy;
        List<double> losses = [];
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.05), objective)
        {
            Strategy = strategy,
            BatchSize = data.Count,
            GradientAccumulation = accumulation,
            StepCompleted = step => losses.Add(step.Loss),
        };
        trainer.FitAsync(data, steps, TestContext.Current.CancellationToken).Block();
        return [.. losses, trainer.EvaluateAsync(data, TestContext.Current.CancellationToken).Block().Loss];
    }
}
