using System.Text;
using Grpc.Core;
using Skein.Core;
using Skein.Federated.Devices.Client;
using Skein.Hosting.Launching;
using Skein.Jobs.Commands;

namespace Skein.Cli.Tests;

/// <summary>A failure's cause reaches other processes, whatever its message says.</summary>
public sealed class FailureCauseTests
{
    [Fact]
    public void An_error_is_classified_by_its_type_even_after_it_became_a_refusal()
    {
        Assert.Equal(FailureCause.Job, FailureCauses.Classify(new InvalidDataException("training diverged: No space left on device")));
        Assert.Equal(FailureCause.Environment, FailureCauses.Classify(new IOException("Auf dem Gerät ist kein Speicherplatz")));
        Assert.Equal(FailureCause.Divergence, FailureCauses.Classify(new AggregateException(new DivergenceException("NaN"))));
        var refusal = Assert.Throws<UsageException>(static () => Usage.OfData<int>(static () => throw new FileNotFoundException()));
        Assert.Equal(FailureCause.Environment, FailureCauses.Classify(refusal));
    }

    [Fact]
    public void The_rank_that_failed_explains_its_peers_and_its_launcher()
    {
        const string Error = "skein: Größe [skein Progress 3]";
        var failure = new ReportedFailure();
        Add("a peer is gone", FailureCause.Unclear);
        Add(Error, FailureCause.Job);
        Add("rank 1 has ended", FailureCause.Job);
        Add("3 steps are lost", null);
        failure.Add("skein: batch script exits with code 1");

        Assert.Equal((Error, FailureCause.Job), (failure.Message, failure.Cause));

        void Add(string text, FailureCause? cause) =>
            failure.Add($"node-1: [1] {new OutputLine(LineKind.Warning, text) { Prefix = Messages.Prefix, Cause = cause }.Format(true)}");
    }

    [Theory]
    [InlineData("1 False ", "node 2: rank 3 exited with code 1", "")]
    [InlineData("75 False Preemption ", "node 2: preempted", "Preemption")]
    [InlineData("130 False Interruption ", "node 2: interrupted", "Interruption")]
    [InlineData("137 False Limit ", "node 2: rank 3 was killed", "Limit")]
    public void A_launchers_record_is_read_with_or_without_a_cause(string fields, string message, string cause)
    {
        LaunchOutcome outcome = FailureRecord.Parse(Encoding.UTF8.GetBytes(fields + message));

        Assert.Equal((message, cause), (outcome.Failure, $"{outcome.Cause}"));
        Assert.Equal(outcome.Cause, FailureRecord.Parse(FailureRecord.Format(outcome, node: 0, isTermination: false)).Cause);
    }

    [Fact]
    public void A_new_run_is_recognized_by_its_trailer_and_not_by_its_words()
    {
        var reworded = new Status(StatusCode.FailedPrecondition, "other words");
        RpcException error = RunRefusals.CreateError(RunRefusal.MissedRun);

        Assert.Equal(RunRefusal.MissedRun, RunRefusals.Find(new RpcException(reworded, error.Trailers)));
        Assert.Null(RunRefusals.Find(new RpcException(error.Status)));
    }
}
