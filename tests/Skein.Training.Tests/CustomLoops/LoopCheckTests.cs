using Skein.Training.CustomLoops.Check;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The runs of <c>skein launch --check</c> find wrong ports, pass right ones, and leave the user's files alone.</summary>
public sealed class LoopCheckTests : IDisposable
{
    private readonly LoopKit kit = new();
    private string? scratch;

    private string ModelFile => Path.Combine(kit.Folder, "model.bin");

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("mean", 0)]
    [InlineData("batch-norm", 1)]
    [InlineData("weighted-mask", 2)]
    [InlineData("gathered-rmse", 3)]
    [InlineData("accumulation", 0)]
    public async Task A_right_port_agrees_and_writes_no_file(string variant, int zero)
    {
        kit.Zero = zero;
        kit.Checkpoints = kit.SaveEvery(1);

        LoopCheckResult result = await CheckAsync(2, options => Train(options, variant, registers: true));

        Assert.True(result.Verdict == "agree", result.Message);
        Assert.Empty(Directory.EnumerateFileSystemEntries(kit.Folder));
        Assert.False(Directory.Exists(scratch));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_dataset_may_keep_its_own_position()
    {
        LoopCheckResult result = await CheckAsync(2, static options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            var data = new RewindingBatches();
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (Tensor[] batch in loop.Batches(data.Read())) loop.Step(Loss(model, batch));
            }
        });

        Assert.True(result.Verdict == "agree", result.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_generators_loss_may_add_to_the_discriminators_old_gradients()
    {
        LoopCheckResult result = await CheckAsync(2, options =>
        {
            using Sequential generator = CreateModel();
            using Linear critic = Initialize(nn.Linear(1, 1));
            using SGD ofGenerator = optim.SGD(generator.parameters(), 0.05), ofCritic = optim.SGD(critic.parameters(), 0.05);
            using var loop = new DistributedLoop(generator, ofGenerator, null, options);
            loop.Add(critic, ofCritic);
            foreach (int epoch in loop.Epochs(5))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader(5)))
                {
                    ofGenerator.zero_grad();
                    Tensor fake = generator.call(batch[0]);
                    critic.call(fake).sigmoid().mean().backward();
                    ofGenerator.step();
                    ofCritic.zero_grad();
                    (critic.call(batch[1]) - critic.call(fake.detach())).sigmoid().mean().backward();
                    ofCritic.step();
                }
            }
        });

        Assert.True(result.Verdict == "agree", result.Message);
    }

    [Theory]
    [InlineData("ratio", "differ")]
    [InlineData("summed terms", "agree")]
    [InlineData("time", "agree")]
    [InlineData("one outlier", "agree")]
    public async Task A_mean_of_each_ranks_ratio_is_refused(string metric, string verdict)
    {
        LoopCheckResult result = await CheckAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader(5)).Index())
            {
                loop.Step(Loss(model, batch));
                double numerator = batch[0].abs().sum().item<float>(), denominator = batch[1].sum().item<float>();
                _ = metric switch
                {
                    "ratio" => loop.Mean(numerator / denominator),
                    "time" => loop.Mean(Random.Shared.NextDouble()),
                    "one outlier" => loop.Mean(index == 1 ? numerator / denominator : 1),
                    _ => loop.Sum(numerator) / loop.Sum(denominator),
                };
            }
        });

        Assert.Equal(verdict, result.Verdict);
        Assert.Equal(verdict == "differ", result.Causes.Contains(CheckCause.OfResult));
    }

    [Theory]
    [InlineData("sum")]
    [InlineData("rmse")]
    [InlineData("mask")]
    public async Task A_loss_that_is_not_weighted_by_its_samples_differs_in_the_first_step(string variant)
    {
        LoopCheckResult result = await CheckAsync(2, options => Train(options, variant, registers: true));

        Assert.Equal(("differ", "ranks", 1L), (result.Verdict, result.Differs, result.Step));
        Assert.Contains("0.weight", result.Parameters);
    }

    [Theory]
    [InlineData("counter", 12)]
    [InlineData("teacher", 12)]
    [InlineData("scheduler", 13)]
    public async Task State_differs_after_a_resume_until_it_is_registered(string variant, long step)
    {
        LoopCheckResult lost = await CheckAsync(1, options => Train(options, variant, registers: false));
        LoopCheckResult registered = await CheckAsync(1, options => Train(options, variant, registers: true));

        Assert.Equal(("resume", step), (lost.Differs, lost.Step));
        Assert.True(registered.Verdict == "agree", registered.Message);
    }

    [Theory]
    [InlineData("mean", "agree")]
    [InlineData("rmse", "differ")]
    public async Task A_program_that_loads_what_the_check_has_not_saved_is_judged_by_its_earlier_steps(string variant, string verdict)
    {
        LoopCheckResult result = await CheckAsync(2, comparesResume: false, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
            foreach (int epoch in loop.Epochs(3))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    Tensor errors = (model.call(batch[0]) - batch[1]).square();
                    Step(loop, variant, errors, mask: errors, count: 0);
                }

                loop.Save(ModelFile);
                model.load(ModelFile);
            }
        });

        Assert.True(result.Verdict == verdict, result.Message);
    }

    [Theory]
    [InlineData("noise", "agree")]
    [InlineData("noisy-sum", "differ")]
    public async Task A_noisy_program_is_judged_against_its_noise(string variant, string verdict) =>
        Assert.Equal(verdict, (await CheckAsync(2, options => Train(options, variant, registers: true))).Verdict);

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(nn.Reduction.Mean, "unknown")]
    [InlineData(nn.Reduction.Sum, "differ")]
    public async Task Noise_from_a_seeded_Random_is_not_blamed_and_hides_no_summed_loss(nn.Reduction reduction, string verdict)
    {
        LoopCheckResult result = await CheckAsync(2, comparesResume: false, options =>
        {
            var generator = new Random(1);
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, options: options);
            foreach (int step in loop.Steps(24))
            {
                using var scope = NewDisposeScope();
                Tensor[] batch = loop.Batch<Tensor[]>(static () => [Features, Labels]);
                Tensor noise = tensor(batch[0].data<float>().Select(_ => generator.NextSingle() - 0.5f).ToArray()).view_as(batch[0]);
                optimizer.zero_grad();
                nn.functional.mse_loss(model.call(batch[0] + (0.2 * noise)), batch[1], reduction).backward();
                optimizer.step();
            }
        });

        Assert.True(result.Verdict == verdict, result.Message);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(false, "agree")]
    [InlineData(true, "differ")]
    public async Task A_coin_for_each_batch_hides_nothing(bool takesRoot, string verdict)
    {
        LoopCheckResult result = await CheckAsync(2, comparesResume: false, options =>
        {
            var coin = new Random(1);
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), options: options);
            foreach (int step in loop.Steps(24))
            {
                using var scope = NewDisposeScope();
                Tensor[] batch = loop.Batch<Tensor[]>(static () => [Features, Labels]);
                Tensor loss = nn.functional.mse_loss(model.call(coin.NextDouble() < 0.5 ? batch[0] : -batch[0]), batch[1]);
                loop.Step(takesRoot ? loss.sqrt() : loss);
            }
        });

        Assert.True(result.Verdict == verdict, result.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_job_that_is_never_restored_need_not_register_its_state()
    {
        LoopCheckResult result = await CheckAsync(2, comparesResume: false, options => Train(options, "counter", registers: false));

        Assert.True(result.Verdict == "agree", result.Message);
    }

    [Fact]
    public void Dropout_stays_off_after_train_while_batch_norm_trains()
    {
        using var scope = NewDisposeScope();
        using var model = new Dropping();
        Tensor input = Features.unsqueeze(1);

        DropoutSwitch.TurnOff(model);
        model.train();

        Assert.Equal(model.forward(input).data<float>(), model.forward(input).data<float>());
        Assert.True(model.children().OfType<BatchNorm1d>().Single().training);
    }

    private Task<LoopCheckResult> CheckAsync(int ranks, Action<DistributedLoopOptions> program) =>
        CheckAsync(ranks, comparesResume: true, program);

    private async Task<LoopCheckResult> CheckAsync(int ranks, bool comparesResume, Action<DistributedLoopOptions> program) =>
        await new LoopCheckRuns(ranks, async (plan, count) =>
        {
            scratch = Path.GetDirectoryName(plan.Folder);
            using var haveStopped = new Barrier(count);
            CheckPlan.Current = plan with { Exit = Exit };
            Exception?[] ends = await kit.RunAsync(count, options => Record.Exception(() => program(options)));
            if (ends[0] is FileNotFoundException missing) return new RunFailure(missing.Message, IsOfProgram: true);
            Assert.All(ends, static end => Assert.IsType<ExitException>(end));
            return null;

            // Unlike a process's exit, an exception would fail the ranks that are still in the check's last collective.
            void Exit()
            {
                Assert.True(haveStopped.SignalAndWait(TimeSpan.FromMinutes(1)));
                throw new ExitException();
            }
        })
        { ComparesResume = comparesResume }.RunAsync();

    private void SaveModel(nn.Module model) => model.save(ModelFile);

    // Six epochs of three batches, which two ranks could split evenly.
    private void Train(DistributedLoopOptions options, string variant, bool registers)
    {
        using Sequential model = CreateModel(hasBatchNorm: variant == "batch-norm");
        using Sequential teacher = CreateModel();
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        var scheduler = optim.lr_scheduler.StepLR(optimizer, variant == "scheduler" ? 4 : 100);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(Features[..24], Labels[..24]), BatchSize);
        using var loop = new DistributedLoop(model, optimizer, registers ? scheduler : null, options);
        int count = 0;
        if (registers) loop.ExtraState.Register(() => count);
        if (registers) loop.ExtraState.Register("teacher", teacher);
        foreach (int epoch in loop.Epochs(6))
        {
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                Tensor errors = (model.call(batch[0]) - batch[1]).square();
                // Threads share torch's generator, so a formula stands in for each rank's random numbers.
                if (variant is "noise" or "noisy-sum") errors *= DrawNoise(loop.Rank, count);
                if (variant == "counter") errors *= 1 + (count / 1000.0);
                if (variant == "teacher") errors += (model.call(batch[0]) - teacher.call(batch[0]).detach()).abs();
                Step(loop, variant, errors, mask: batch[0].narrow(1, 0, 1) > -0.8, ++count);
                using var noGradient = no_grad();
                foreach ((Parameter mean, Parameter weights) in teacher.parameters().Zip(model.parameters()))
                {
                    if (variant == "teacher") mean.mul_(0.99).add_(weights, alpha: 0.01);
                }
            }

            scheduler.step();
            loop.Save(ModelFile);
            if (loop.IsMain && epoch > 0) SaveModel(model);
        }

        if (loop.Rank == 0) SaveModel(model);
    }

    private static double DrawNoise(int rank, int count) =>
        1 + (0.05 * Math.Sin((7 * count) + rank + (CheckPlan.Current!.IsControl ? 2 : 0)));

    private static void Step(DistributedLoop loop, string variant, Tensor errors, Tensor mask, int count)
    {
        Tensor loss = variant switch
        {
            "sum" or "noisy-sum" => errors.sum(),
            "rmse" => errors.mean().sqrt(),
            "gathered-rmse" => loop.Gather(errors, gradient: true).mean().sqrt(),
            "mask" or "weighted-mask" => (errors * mask).sum() / mask.sum().clamp_min(1),
            _ => errors.mean(),
        };
        if (variant == "own-backward") loss.backward();
        if (variant == "accumulation") loop.Backward(loss);
        if (variant == "accumulation" && count % 2 == 1) return;
        double? weight = variant == "weighted-mask" ? mask.sum().item<long>() : null;
        loop.Step(variant is "own-backward" or "accumulation" ? null : loss, maxNorm: 0.01, weight: weight);
    }

    private sealed class Dropping : nn.Module<Tensor, Tensor>
    {
        private readonly TransformerEncoderLayer encoder = nn.TransformerEncoderLayer(4, 2, 8, dropout: 0.5);
        private readonly LSTM recurrent = nn.LSTM(4, 4, numLayers: 2, dropout: 0.5);
        private readonly Dropout dropout = nn.Dropout(0.5);
        private readonly BatchNorm1d norm = nn.BatchNorm1d(4);

        public Dropping()
            : base(nameof(Dropping)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = dropout.forward(recurrent.forward(encoder.forward(input), null).Item1);
            return norm.forward(nn.functional.dropout(hidden, 0.5, training).squeeze(1));
        }
    }

    [System.Diagnostics.CodeAnalysis.SuppressMessage("Design", "CA1064", Justification = "It stands for the exit of a process.")]
    [System.Diagnostics.CodeAnalysis.SuppressMessage("Design", "CA1032", Justification = "It has no message.")]
    private sealed class ExitException : Exception;

    private sealed class RewindingBatches
    {
        private int first;

        public IEnumerable<Tensor[]> Read()
        {
            while (first++ < 15) yield return [Features.narrow(0, first, 4), Labels.narrow(0, first, 4)];
            first = 0;
        }
    }
}
