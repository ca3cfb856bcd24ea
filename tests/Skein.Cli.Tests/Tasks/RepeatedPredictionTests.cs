using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

public sealed class RepeatedPredictionTests
{
    [Fact]
    public void A_prediction_does_not_depend_on_the_address_of_its_features()
    {
        const int Rows = 352, Width = 40;
        Skein.Training.LibTorch.NativeLibTorch.Load();
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = nn.Linear(Width, 1);
        Tensor aligned = arange(Rows * Width, float32).sin().view(Rows, Width);
        Tensor shifted = zeros((Rows * Width) + 2).narrow(0, 2, Rows * Width).view(Rows, Width).copy_(aligned);

        Assert.Equal(ModelScoring.Predict(model, aligned, new("y")), ModelScoring.Predict(model, shifted, new("y")));
    }
}
