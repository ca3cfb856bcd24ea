using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The parts that <see cref="RightPrograms"/> and <see cref="WrongPrograms"/> share. They are never run.</summary>
internal static class ProgramParts
{
    public static IterableDataLoader Loader { get; } = utils.data.DataLoader(utils.data.TensorDataset(randn(32, 4), randn(32, 1)), 8);

    public static Sequential CreateModel() => nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 1));

    public static (Sequential Model, optim.Optimizer Optimizer, DistributedLoop Loop) SetUp()
    {
        Sequential model = CreateModel();
        Adam optimizer = optim.Adam(model.parameters());
        return (model, optimizer, new DistributedLoop(model, optimizer));
    }

    public static Tensor Loss(Sequential model, IList<Tensor> batch) => nn.functional.mse_loss(model.call(batch[0]), batch[1]);

    public static Tensor Loss(Sequential model) => model.call(randn(8, 4)).mean();

    /// <summary>Returns the sum of an epoch's training losses.</summary>
    public static double Train(DistributedLoop loop, Sequential model, optim.Optimizer optimizer)
    {
        double total = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            using var scope = NewDisposeScope();
            optimizer.zero_grad();
            Tensor loss = Loss(model, batch);
            loss.backward();
            optimizer.step();
            total += loss.item<float>();
        }

        return total;
    }

    public static double Validate(DistributedLoop loop, Sequential model)
    {
        using var noGradient = no_grad();
        double sum = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader)) sum += Loss(model, batch).item<float>();
        return loop.Sum(sum);
    }

    public static void UpdateAverage(nn.Module average, nn.Module model)
    {
        using var noGradient = no_grad();
        foreach ((Parameter old, Parameter latest) in average.parameters().Zip(model.parameters())) old.mul_(0.99).add_(latest * 0.01);
    }

    internal interface IStopRule
    {
        bool ShouldStop(double loss);
    }

    internal sealed class LowLoss : IStopRule
    {
        public bool ShouldStop(double loss) => loss < 0.1;
    }

    internal sealed class EarlyStopping(int patience) : IStopRule
    {
        private double best = double.MaxValue;

        public int BadEpochs { get; private set; }

        public bool ShouldStop(double loss)
        {
            BadEpochs = loss < best ? 0 : BadEpochs + 1;
            best = Math.Min(best, loss);
            return BadEpochs > patience;
        }
    }

    internal sealed class Meter
    {
        private double sum;
        private int count;

        public double Mean => sum / count;

        public void Reset() => (sum, count) = (0, 0);

        public void Add(double value)
        {
            sum += value;
            count++;
        }
    }

    internal sealed class ShadowWeights(nn.Module model)
    {
        private readonly Dictionary<string, Tensor> shadow =
            model.named_parameters().ToDictionary(static entry => entry.name, static entry => entry.parameter.detach().clone());

        public void Update()
        {
            foreach ((string name, Parameter weights) in model.named_parameters()) shadow[name].mul_(0.99).add_(weights * 0.01);
        }

        public void Apply()
        {
            foreach ((string name, Parameter weights) in model.named_parameters()) weights.copy_(shadow[name]);
        }
    }
}
