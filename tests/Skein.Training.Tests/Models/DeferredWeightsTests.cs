using Skein.TestKit;
using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class DeferredWeightsTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-deferred-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("load")]
    [InlineData("zero bias")]
    [InlineData("changing variable")]
    public async Task The_values_are_those_without_deferring(string way)
    {
        using Sequential plain = Build(way, defers: false);
        using Sequential first = Build(way, defers: true), second = Build(way, defers: true);
        await RankThreads.Run(2, group =>
        {
            Sequential model = group.Rank == 0 ? first : second;
            using var strategy = new ShardedDataParallel(group);
            strategy.Attach(model);
            using (strategy.GatherParameters()) Assert.Equal(Models.Parameters(plain), Models.Parameters(model));
            return 0;
        });
    }

    [Theory]
    [InlineData("zeros")]
    [InlineData("one row")]
    public Task A_later_initialization_of_a_matrix_is_refused(string way) => RankThreads.Run(1, group =>
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        using Sequential model = Build(way, defers: true);
        Tensor weight = model.get_parameter("1.weight")!;
        nn.init.zeros_(way == "one row" ? weight[0] : weight);
        using var strategy = new ShardedDataParallel(group);
        Action[] uses = [() => strategy.Attach(model), () => DeferredWeights.Load(model), () => DeferredWeights.Cast(model, bfloat16)];
        Assert.All(uses, static use =>
            MessageAssert.Names("'1.weight'…DeferredWeights.Create", Assert.Throws<InvalidOperationException>(use).Message));
        return 0;
    });

    [Theory]
    [InlineData(16, 1)]
    [InlineData(8, 2)]
    public void A_factory_that_builds_another_layer_the_second_time_is_refused(int width, int deviation)
    {
        int[] settings = [8, 1];
        using Linear layer = DeferredWeights.Create(() =>
        {
            Linear created = nn.Linear(settings[0], 4);
            nn.init.normal_(created.weight, 0, settings[1]);
            return created;
        });
        (settings[0], settings[1]) = (width, deviation);
        var error = Assert.Throws<InvalidOperationException>(() => DeferredWeights.Load(layer));
        MessageAssert.Names("DeferredWeights.Create…'weight'", error.Message);
    }

    [Fact]
    public void Double_precision_weights_are_not_taken_for_modified()
    {
        using Linear plain = Models.Seeded(1, static () => nn.Linear(4, 4, dtype: float64));
        using Linear layer = Models.Seeded(1, static () => DeferredWeights.Create(static () => nn.Linear(4, 4, dtype: float64)));
        DeferredWeights.Load(layer);
        Assert.Equal(Models.Parameters(plain), Models.Parameters(layer));
    }

    private Sequential Build(string way, bool defers) => Models.Seeded(1, () =>
    {
        Sequential model = nn.Sequential();
        int inputs = 8;
        foreach (int width in (int[])[16, 64, 32])
        {
            int own = inputs;
            Func<Linear> create = way == "changing variable" ? () => nn.Linear(inputs, width) : () => nn.Linear(own, width);
            model.append(defers ? DeferredWeights.Create(create) : create());
            inputs = width;
        }

        if (way == "zero bias") nn.init.zeros_(model.parameters().Last());
        if (way != "load") return model;
        string file = Path.Combine(folder, "pretrained.safetensors");
        SafeTensors.Write(file, model.named_parameters().Select(static entry => (entry.name, randn(entry.parameter.shape))));
        SafeTensors.Load(file, model);
        return model;
    });
}
