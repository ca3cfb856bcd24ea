using Skein.Collectives;
using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using Skein.Training.Elastic;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Faults of the stand-in NCCL end every rank, and never reach a model.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class NcclFaultTests : IDisposable
{
    private readonly DeviceTraining training;

    public NcclFaultTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        training = new(static () => Models.Mlp(), Models.Data(DeviceTraining.Samples), static rank => new SimulatedGpu(rank).Device)
        {
            Group = StandInNccl.Options,
        };
    }

    public void Dispose()
    {
        StandInNccl.Reset();
        training.Data.Dispose();
    }

    [Fact]
    public async Task Wrong_sum_on_one_rank_fails_the_self_test_on_all()
    {
        StandInNccl.FailNextCall(1, NcclFault.WrongResult);
        await AssertAllFailAsync<InvalidOperationException>(training, "self-test.*AllReduce.*rank 1");
    }

    [Fact]
    public async Task Hang_in_the_self_test_advises_turning_off_peer_access()
    {
        StandInNccl.FailNextCall(1, NcclFault.Stall);
        DeviceTraining impatient = training with { Group = StandInNccl.Options with { Timeout = TimeSpan.FromSeconds(5) } };
        await AssertAllFailAsync<CollectiveTimeoutException>(impatient, "self-test hangs.*NCCL_P2P_DISABLE=1");
    }

    [Theory]
    [InlineData(false, 1)]
    [InlineData(true, 0)]
    public async Task Communicator_is_flushed_unless_its_rank_has_failed(bool fails, int expected)
    {
        long before = StandInNccl.Destroyed(1);
        await RankThreads.Run(2, null, async group =>
        {
            _ = TensorBackend.Of(group, training.DeviceOf(group.Rank));
            if (fails) group.ExplainLeaving(new InvalidOperationException("a full GPU"));
            await group.DisposeAsync();
            return 0;
        }, training.Group);
        Assert.Equal(expected, StandInNccl.Destroyed(1) - before);
    }

    [Fact]
    public Task Ranks_that_share_a_gpu_are_refused() =>
        AssertAllFailAsync<JobAbortedException>(training with { DeviceOf = _ => training.DeviceOf(0) }, "invalid usage.*own GPU");

    [Theory]
    [InlineData(NcclFault.Stall, typeof(CollectiveTimeoutException))]
    [InlineData(NcclFault.NetworkError, typeof(JobAbortedException))]
    [InlineData(NcclFault.LateError, typeof(JobAbortedException))]
    public async Task Aborted_collective_changes_no_parameter(NcclFault fault, Type expected) =>
        Assert.All(await StepWithFaultAsync(fault), rank =>
        {
            Assert.IsType(expected, rank.Error);
            Assert.Contains("NCCL AllReduce", rank.Error.Message);
            Assert.False(rank.HasChanged);
        });

    [Fact]
    public async Task Leaving_out_the_wait_of_the_host_lets_an_aborted_collective_through()
    {
        StandInNccl.Ignore(StreamWait.HostForNccl);
        Assert.All(await StepWithFaultAsync(NcclFault.Stall), static rank => Assert.True(rank.HasChanged));
    }

    [Fact]
    public Task Failed_job_releases_the_gpu_while_the_watchdog_is_blocked_in_cuda() => RankThreads.Run(2, null, group =>
    {
        using Tensor values = ones(4, device: training.DeviceOf(group.Rank));
        var backend = TensorBackend.Of(group, values.device);
        if (group.Rank == 0) backend.Run(TensorCall.AllReduce(values));
        if (group.Rank == 1)
        {
            StandInNccl.BlockQuery();
            group.Communicator.Fail(new PeerLostException("rank 1 was lost"));
        }

        cuda.synchronize(values.device);
        return Task.FromResult(Assert.Throws<PeerLostException>(() => NcclBackend.Confirm([group])));
    }, training.Group).WaitAsync(StandInNccl.Options.Timeout, TestContext.Current.CancellationToken);

    [Fact]
    public async Task Rank_whose_abort_waits_for_its_peers_still_tells_them_its_error()
    {
        using var release = new Core.OnDispose(static () => StandInNccl.FailNextCall(1, NcclFault.None));
        await RankThreads.Run(2, null, async group =>
        {
            _ = TensorBackend.Of(group, training.DeviceOf(group.Rank));
            if (group.Rank == 0)
            {
                Assert.Contains("a full GPU", Assert.Throws<PeerLostException>(() => NcclBackend.Confirm([group])).Message);
            }
            else
            {
                StandInNccl.FailNextCall(1, NcclFault.StuckAbort);
                group.ExplainLeaving(new InvalidOperationException("a full GPU"));
            }

            await group.DisposeAsync();
            return 0;
        }, training.Group).WaitAsync(StandInNccl.Options.Timeout, TestContext.Current.CancellationToken);
    }

    [Fact]
    public Task Different_calls_are_named_on_every_rank() => RankThreads.Run(2, null, group =>
    {
        using Tensor values = ones(4, device: training.DeviceOf(group.Rank));
        TensorBackend.Of(group, values.device)
            .Run(TensorCall.AllReduce(values, group.Rank == 0 ? ReduceOperation.Sum : ReduceOperation.Max));
        Assert.Matches("rank 0.*rank 1", Assert.Throws<CollectiveMismatchException>(() => NcclBackend.Confirm([group])).Message);
        return Task.FromResult(0);
    }, training.Group);

    [Fact]
    public Task Write_to_a_sharded_parameter_is_still_noticed() => RankThreads.Run(1, group =>
    {
        using nn.Module<Tensor, Tensor> model = training.CreateModel(0);
        using var strategy = new ShardedDataParallel(group);
        strategy.Attach(model);
        Tensor weight = model.parameters().First().detach();
        var error = Assert.Throws<System.Runtime.InteropServices.ExternalException>(() => weight[0, 0].zero_());
        Assert.Contains("'0.weight' is sharded", error.Message);
        return 0;
    });

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero1")]
    [InlineData("zero3")]
    public async Task Elastic_job_recovers_the_parameters_and_statistics_of_an_undisturbed_job(string kind)
    {
        float[] expected = (await RunAsync(dies: false))[0].State;
        Assert.All(await RunAsync(dies: true), rank => Assert.Equal(expected, rank.State));

        async Task<Outcome[]> RunAsync(bool dies)
        {
            await using var job = new ThreadJob(2, new ElasticSize(2, 2));
            return await job.RunAsync(async options =>
            {
                int passes = 0;
                DeviceTraining own = training with
                {
                    Model = static () => nn.Sequential(nn.Linear(20, 16), nn.BatchNorm1d(16), nn.Tanh(), nn.Linear(16, 5)),
                    // Within a step, so that the other rank has updated its statistics and waits in a collective.
                    Loss = (output, labels) => dies && (options.Rank, options.Restarts, ++passes) == (1, 0, 7)
                        ? throw new ThreadJob.Death()
                        : training.Loss(output, labels),
                };
                nn.Module<Tensor, Tensor> model = null!;
                await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(Create, options with { Backend = CollectiveBackend.Nccl })
                {
                    Redundancy = kind == "ddp" ? null : new Redundancy(1) { EverySteps = 1 },
                };
                TrainingReport report = await elastic.FitAsync(own.Data, own.Epochs);
                Assert.Equal(dies, elastic.Report.Generations.Count > 1);
                return await Outcome.OfAsync(elastic.Trainer!, model, report, own.Data);

                Trainer<(Tensor, Tensor)> Create(ProcessGroup group)
                {
                    SyncBatchNorm.Convert(model = own.CreateModel(options.Rank), group);
                    return own.CreateTrainer(Strategies.Create(kind, group), model);
                }
            });
        }
    }

    private static async Task AssertAllFailAsync<T>(DeviceTraining failing, string pattern) where T : Exception
    {
        var all = await Assert.ThrowsAsync<AggregateException>(() => StrategyCases.All["ddp"].RunAsync(failing));
        Assert.Equal(2, all.InnerExceptions.Count);
        Assert.All(all.InnerExceptions, error => Assert.Matches($"^.*{pattern}.*$", Assert.IsType<T>(error).Message));
    }

    // A custom training loop reads nothing from the device, so that only the wait before the update can stop it.
    private Task<(Exception? Error, bool HasChanged)[]> StepWithFaultAsync(NcclFault fault) => RankThreads.Run(2, null, group =>
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = training.CreateModel(group.Rank);
        using var strategy = new DataParallel(group, new() { Overlap = false });
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        strategy.Attach(model, optimizer);
        float[] before = Models.Parameters(model);
        model.call(training.Data.Features.to(training.DeviceOf(group.Rank))).sum().backward();
        if (group.Rank == 1) StandInNccl.FailNextCall(1, fault);
        Exception? error = Record.Exception(() => strategy.Step(optimizer));
        return Task.FromResult((error, !before.SequenceEqual(Models.Parameters(model))));
    }, fault == NcclFault.Stall ? StandInNccl.Options with { Timeout = TimeSpan.FromSeconds(5) } : StandInNccl.Options);
}
