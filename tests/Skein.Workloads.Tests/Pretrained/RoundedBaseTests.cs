using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>A LoRA base that is held in the type of its products, against the same model with the weights of its files.</summary>
public sealed class RoundedBaseTests : IDisposable
{
    private readonly Fixtures fixtures = new();

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [InlineData("gpt2", ScalarType.BFloat16)]
    [InlineData("qwen2", ScalarType.Float16)]
    [InlineData("mistral", ScalarType.BFloat16)]
    public void Rounding_changes_neither_the_fingerprint_nor_the_merged_weights(string name, ScalarType type)
    {
        using var scope = NewDisposeScope();
        PretrainedModel source = Fixtures.Open(name);
        using nn.Module exact = Adapt(source, type: null), rounded = Adapt(source, type);

        Assert.All(Lora.Adapters(rounded), entry => Assert.Equal(type, entry.Adapter.Weight.dtype));
        Assert.Equal(ReadFingerprint(exact), ReadFingerprint(rounded));
        Assert.Equal(Merge(source, exact), Merge(source, rounded));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void Model_whose_base_has_vanished_or_changed_is_saved_as_it_was_trained(bool vanishes)
    {
        using var scope = NewDisposeScope();
        string folder = fixtures.Copy("qwen2"), file = Path.Combine(folder, ModelFolder.WeightsFile);
        var source = PretrainedModel.Open(folder);
        using nn.Module exact = Adapt(source, type: null), rounded = Adapt(source, bfloat16);
        using var strategy = new SingleProcess();
        strategy.Attach(rounded);
        using (no_grad())
        {
            foreach ((_, LoraAdapter adapter) in Lora.Adapters(exact)) adapter.Weight.copy_(adapter.Weight.to(bfloat16));
        }

        if (vanishes) File.Delete(file);
        else SafeTensors.Write(file, [.. SafeTensors.Read(file).Select(static weight => (weight.Name, weight.Value * 2))]);

        // As every evaluation does.
        strategy.Attach(rounded);
        Assert.Equal(Merge(source, exact), Merge(source, rounded));
    }

    private static nn.Module Adapt(PretrainedModel source, ScalarType? type)
    {
        nn.Module model = source.LoadLanguageModel(WeightDtype.AsStored, deferWeights: true);
        Lora.Apply(model, new() { Rank = 2, Targets = ["attention.*", "mlp.*"] });
        if (type is { } products) PretrainedModel.RoundFrozen(model, products);
        DeferredWeights.Load(model);
        using var noGradient = no_grad();
        foreach ((_, LoraAdapter adapter) in Lora.Adapters(model)) adapter.B.fill_(0.01);
        return model;
    }

    private static long[] ReadFingerprint(nn.Module model)
    {
        using var strategy = new SingleProcess();
        strategy.Attach(model);
        return [.. strategy.FrozenBase!.State().Value.data<long>()];
    }

    private static float[] Merge(PretrainedModel source, nn.Module model) =>
        [.. new ModelWriter(source, model, new()).Tensors().SelectMany(static weight => weight.Value.contiguous().data<float>().ToArray())];
}
