using Skein.Training;
using TorchSharp;
using static TorchSharp.torch;

/// <summary>The same training as a custom loop: skein launch -n 3 --elastic 1:3 -- dotnet Elastic.dll loop.</summary>
internal static class OwnLoop
{
    public static void Run(Tensor points, Tensor labels)
    {
        random.manual_seed(1);
        using var model = nn.Sequential(nn.Linear(2, 32), nn.Tanh(), nn.Linear(32, 2));
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        using var loop = new DistributedLoop(model, optimizer);
        foreach (int step in loop.Steps(320))                                     // repeats the steps that a failure has undone
        {
            using DisposeScope scope = NewDisposeScope();
            int first = step % 16 * 64;                                           // so the batch must depend only on the step
            Tensor indices = loop.Batch(() => arange(first, first + 64));         // this rank's part, for the current number of ranks
            loop.Step(nn.functional.cross_entropy(model.call(points[indices]), labels[indices]));
        }

        using (no_grad())
        using (NewDisposeScope())
        {
            double accuracy = model.call(points).argmax(1).eq(labels).to(float32).mean().ToDouble();
            if (loop.IsMain) Console.WriteLine($"{loop.WorldSize} ranks, accuracy {accuracy:0.000}");
        }
    }
}
