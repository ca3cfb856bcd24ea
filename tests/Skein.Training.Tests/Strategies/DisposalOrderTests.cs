using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class DisposalOrderTests
{
    [Fact]
    public void Gradients_in_shared_memory_outlive_their_group() => Ranks.Run(2, TransportKind.SharedMemory, static group =>
    {
        using Linear model = Models.Seeded(1, static () => nn.Linear(3, 2));
        using var data = new InMemoryDataset(ones(4, 3), zeros(4, int64));
        var strategy = new DataParallel(group);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy) { Strategy = strategy };
        trainer.FitAsync(data).Block();
        float[] gradient = [.. model.weight.grad!.data<float>()];

        group.DisposeAsync().AsTask().Block();
        strategy.Dispose();

        Assert.Equal(gradient, model.weight.grad!.data<float>().ToArray());
    });
}
