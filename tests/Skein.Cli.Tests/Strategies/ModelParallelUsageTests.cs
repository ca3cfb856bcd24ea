using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Ways to divide a model that do not fit are one line that says so, before workers start.</summary>
public sealed class ModelParallelUsageTests
{
    private const string Schedules = "…gpipe, 1f1b, interleaved:V … 1024 … zero-bubble";
    private const string Splits =
        "…estimated, profiled, …3,4";
    private const string Sizes = "…dp=N,pp=N,tp=N…";

    [Theory]
    [InlineData("--strategy mesh needs --mesh, for example --mesh dp=4,pp=1,tp=1", "--strategy mesh")]
    [InlineData(
        "the mesh is dp(2) * pp(3) * tp(1) = 6 ranks, but the world size is 4: change the mesh, or start 6 workers",
        "--strategy mesh --mesh dp=2,pp=3")]
    [InlineData(
        "the mesh is dp(2000000000) * pp(2000000000) * tp(2000000000) = 8000000000000000000000000000 ranks, but the world size is 4: " +
        "change the mesh, or start 8000000000000000000000000000 workers",
        "--strategy mesh --mesh dp=2000000000,pp=2000000000,tp=2000000000")]
    [InlineData($"mesh 'dp=4;pp=1' … 'dp=4;pp=1': {Sizes}", "--strategy mesh --mesh dp=4;pp=1")]
    [InlineData($"mesh 'dp=0,pp=4' … 'dp=0': {Sizes}", "--strategy mesh --mesh dp=0,pp=4")]
    [InlineData($"mesh 'ep=4' … 'ep=4': {Sizes}", "--strategy mesh --mesh ep=4")]
    [InlineData("mesh 'dp=2,dp=2' … dp twice", "--strategy mesh --mesh dp=2,dp=2")]
    [InlineData("--mesh needs --strategy mesh", "--strategy pipeline --mesh pp=4")]
    [InlineData("--elastic is 8:8, but 4 workers are started…", "--strategy tensor --elastic 8:8")]
    [InlineData(
        "… 45 … 2 data-parallel workers (45 = 2 * 22 + 1)… --batch-size 44 or 46…", "--strategy mesh --mesh dp=2,tp=2 --batch-size 45")]
    public Task A_mesh_that_does_not_fit(string message, string options) =>
        InProcess.RefusesAsync(message, $"train digits --workers 4 {options}".Split(' '));

    [Theory]
    [InlineData("--zero is 4: … 1, 2 or 3", "--strategy sharded --zero 4")]
    [InlineData("--zero is 0: … 1, 2 or 3", "--strategy sharded --zero 0")]
    [InlineData("…'all' … '--zero': … whole number…", "--strategy sharded --zero all")]
    [InlineData($"…'dualpipe': {Schedules}", "--strategy pipeline --schedule dualpipe")]
    [InlineData($"…'interleaved:2000000000': {Schedules}", "--strategy pipeline --schedule interleaved:2000000000")]
    [InlineData($"--split is '6,0': {Splits}", "--strategy pipeline --split 6,0")]
    [InlineData($"--split is 'half': {Splits}", "--strategy pipeline --split half")]
    [InlineData(
        "--split is '3,2,1', … 3 chunks, … 2 stages * 1 chunks each = 2: …",
        "--strategy pipeline --split 3,2,1")]
    [InlineData(
        "--split is '3,3', … 2 chunks, … 2 stages * 2 chunks each = 4: …",
        "--strategy pipeline --split 3,3 --schedule interleaved:2")]
    public Task A_value_that_does_not_fit(string message, string options) =>
        InProcess.RefusesAsync(message, $"train language-model --workers 2 {options}".Split(' '));

    [Theory]
    [InlineData("--strategy pipeline --micro-batches 4 --gradient-accumulation 2", 4, "4 replaces --gradient-accumulation 2")]
    [InlineData("--strategy pipeline --micro-batches 13 --batch-size 12", 12, "--micro-batches is 13…12 micro-batches")]
    [InlineData("--gradient-accumulation 4 --batch-size 6", 3, "--gradient-accumulation is 4…3 micro-batches")]
    public void Micro_batches_cannot_change_the_result_and_get_a_note(string options, int count, string note)
    {
        JobSpec spec = new JobSpec { Workload = "digits" }.WithOptions(options);

        PreparedJob job = Planned.Resolve(spec, workers: 2);

        Assert.Equal(count, job.Plan.GradientAccumulation);
        MessageAssert.Names(note, Assert.Single(PlanNotices.List(job)).Text);
    }

    [Theory]
    [InlineData("--zero needs --strategy sharded or mesh", "--strategy ddp --zero 1")]
    [InlineData("--zero needs --strategy sharded or mesh", "--strategy tensor --zero 1")]
    [InlineData("--schedule needs --strategy pipeline or mesh", "--strategy gossip --schedule gpipe")]
    [InlineData(
        "--schedule needs a pipeline: --strategy pipeline, or a mesh with pp above 1", "--strategy mesh --mesh dp=2 --schedule gpipe")]
    [InlineData(
        "--micro-batches needs a pipeline (elsewhere --gradient-accumulation splits a step)", "--strategy sharded --micro-batches 4")]
    [InlineData("--split needs a pipeline: --strategy pipeline, or a mesh with pp above 1", "--strategy tensor --split 3,3")]
    [InlineData(
        "--sequence-parallel needs tensor parallel workers: --strategy tensor, or a mesh with tp above 1",
        "--strategy pipeline --sequence-parallel")]
    [InlineData("--offload-optimizer needs --zero", "--strategy mesh --mesh dp=2 --offload-optimizer")]
    [InlineData(
        "--compression is int8, … --zero …",
        "--strategy mesh --mesh dp=2 --zero 1 --compression int8")]
    [InlineData(
        "--compression is int8, … --strategy ddp, mesh, local-sgd, gossip, parameter-server or federated… sharded",
        "--strategy sharded --compression int8")]
    [InlineData(
        "--compression is int8, … dp=1,pp=2,tp=1: … dp above 1…",
        "--strategy mesh --mesh pp=2 --compression int8")]
    [InlineData("--strategy tensor cannot train mf…no plan…: use --strategy ddp", "--strategy tensor", "lecture-ratings")]
    [InlineData(
        "…lecture-ratings … --strategy ddp, … --zero 1 or 2",
        "--strategy pipeline", "lecture-ratings")]
    public Task An_option_of_another_strategy(string message, string options, string workload = "digits") =>
        InProcess.RefusesAsync(message, $"train {workload} --workers 2 {options}".Split(' '));
}
