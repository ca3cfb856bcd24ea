using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Training;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Benchmarks.OwnLoops;

/// <summary>
/// Trains an <see cref="OwnProgram"/> for <c>training/own_loops.py</c> and <c>gpu/trial.py</c>. Each line of its input is a number of
/// steps. Its answer is the seconds of one of them, which are CPU seconds unless it trains on a GPU, and the loss of the last.
/// </summary>
internal sealed class OwnLoopWorker(Device device)
{
    private const int Batches = 50;

    private int steps;
    private int remaining;
    private TimeSpan start;

    private TimeSpan Now => device.type == DeviceType.CPU ? Environment.CpuUsage.TotalTime : Stopwatch.GetElapsedTime(0);

    public static Command Command()
    {
        var program = new Argument<string>("program");
        Argument<string> port = new Argument<string>("port").AcceptOnlyFromAmong("step", "own");
        var device = new Option<string>("--device") { DefaultValueFactory = static _ => "cpu" };
        var batchSize = new Option<int?>("--batch-size");
        var command = new Command("own-loop-worker") { program, port, device, batchSize };
        command.Hidden = true;
        command.SetAction(parsed => new OwnLoopWorker(new Device(parsed.GetRequiredValue(device)))
            .Train(parsed.GetRequiredValue(program), parsed.GetValue(batchSize), parsed.GetRequiredValue(port) == "own"));
        return command;
    }

    private void Train(string name, int? batchSize, bool stepsItself)
    {
        random.manual_seed(1);
        OwnProgram program = OwnProgram.Create(name);
        int size = batchSize ?? program.BatchSize;
        long[] shape = [Batches * size, .. program.Sample];
        using Tensor features = program.ReadsTokens ? randint(program.PredictedTokens ?? OwnProgram.Vocabulary, shape) : randn(shape);
        using Tensor labels = program.PredictedTokens is { } tokens ? randint(tokens, shape) : randint(OwnProgram.Classes, [shape[0]]);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(features, labels), size, shuffle: true, device: device);
        using nn.Module<Tensor, Tensor> model = program.Model.to(device);
        using AdamW optimizer = optim.AdamW(model.parameters(), lr: 1e-4);
        var options = new DistributedLoopOptions { MixedPrecision = program.IsMixed ? MixedPrecision.BFloat16 : null };
        using var loop = new DistributedLoop(model, optimizer, options: options);
        foreach (int _ in loop.Epochs(int.MaxValue))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                if (remaining == 0 && !AwaitTurn()) return;
                using var scope = NewDisposeScope();
                if (stepsItself) optimizer.zero_grad();
                Tensor loss = nn.functional.cross_entropy(model.call(batch[0]), batch[1].flatten());
                if (stepsItself)
                {
                    loss.backward();
                    optimizer.step();
                }
                else
                {
                    loop.Step(loss);
                }

                // Reading the loss waits for all that a GPU has queued.
                if (--remaining == 0) Answer(loss.ToDouble());
            }
        }
    }

    private bool AwaitTurn()
    {
        if (Console.ReadLine() is not { } line) return false;
        remaining = steps = int.Parse(line, CultureInfo.InvariantCulture);
        start = Now;
        return true;
    }

    private void Answer(double loss) => Console.WriteLine(FormattableString.Invariant($"{(Now - start).TotalSeconds / steps} {loss}"));
}
