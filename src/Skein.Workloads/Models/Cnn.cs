namespace Skein.Workloads.Models;

/// <summary>A small convolutional network for [n, 1, 28, 28]: 206,922 parameters.</summary>
internal static class Cnn
{
    // ReLU after max pooling gives the same values and gradients as before it, for a quarter of the work.
    internal static nn.Module<Tensor, Tensor> Create() => nn.Sequential(
        nn.Conv2d(1, 16, 3, padding: 1), nn.MaxPool2d(2), nn.ReLU(),    // [n, 16, 14, 14]
        nn.Conv2d(16, 32, 3, padding: 1), nn.MaxPool2d(2), nn.ReLU(),   // [n, 32, 7, 7]
        nn.Flatten(), nn.Linear(32 * 7 * 7, 128), nn.ReLU(), nn.Linear(128, 10));
}
