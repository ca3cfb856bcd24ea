namespace Skein.Cli.Tests;

/// <summary>Values of options are read in one way, and what makes no sense is named before anything starts.</summary>
public sealed class OptionValueTests
{
    [Theory]
    [InlineData("…argument '0,05' for option '--learning-rate': … 0.05…", "train digits --learning-rate 0,05")]
    [InlineData("…argument '1.000,5' for option '--learning-rate'…", "train digits --learning-rate 1.000,5")]
    [InlineData("…argument 'NaN' for option '--learning-rate'…", "train digits --learning-rate NaN")]
    [InlineData("…argument '1e400' for option '--learning-rate'…", "train digits --learning-rate 1e400")]
    [InlineData("…argument '1,0' for option '--epochs': … whole number…", "train digits --epochs 1,0")]
    [InlineData("…argument '1,000' for option '--max-steps'…", "train digits --max-steps 1,000")]
    [InlineData("…argument '2,5' for option '--bucket-mib'…", "train digits --bucket-mib 2,5")]
    [InlineData("…argument '0,5' for option '--compression-clip'…", "train digits --workers 2 --compression fp16 --compression-clip 0,5")]
    [InlineData("…argument '0,5' for option '--delay-compensation'…", "train digits --strategy parameter-server --delay-compensation 0,5")]
    [InlineData("…argument '0,7' for option '--outer-learning-rate'…", "train digits --outer-learning-rate 0,7")]
    [InlineData("…argument '1,0' for option '--seed'…", "train digits --seed 1,0")]
    [InlineData("…argument '1,000' for option '--iterations'…", "bench allreduce --iterations 1,000")]
    [InlineData("…argument '0,5' for option '--temperature'…", "generate here --prompt In --temperature 0,5")]
    [InlineData("--workers is '2,0': expected a whole number…", "plan digits --workers 2,0")]
    [InlineData("-n is '1,0': expected a whole number…", "launch -n 1,0 -- true")]
    [InlineData("…--straggler is '0:1,5'…", "train digits --straggler 0:1,5")]
    [InlineData("…'0:1e308': … RANK:FACTOR, … 0 to 0 … 1 to 1000…", "train digits --straggler 0:1e308")]
    [InlineData("…--memory is '1,5GiB'…", "plan digits --memory 1,5GiB")]
    [InlineData("…--sizes … '1'…", "bench allreduce --sizes 1,5KiB")]
    [InlineData("…--sizes … '99999999999999GiB'…", "bench allreduce --sizes 99999999999999GiB")]
    [InlineData("…compression 'topk:0,1': RATIO …", "train digits --workers 2 --compression topk:0,1")]
    [InlineData("…'random:2,0'…", "train digits --workers 4 --strategy gossip --topology random:2,0")]
    [InlineData("…--learning-rate is 1E+300: … 0 … 1E+30…", "train digits --learning-rate 1e300")]
    [InlineData("…--bucket-mib is 1E-09: … 0.001 … 1024…", "train digits --bucket-mib 1e-9")]
    [InlineData("…the outer learning rate is 1E+300…", "train digits --strategy local-sgd --outer diloco --outer-learning-rate 1e300")]
    [InlineData(
        "…2147483647 tokens… 1 to 1000000…", "generate x --prompt In --tokens 2147483647")]
    [InlineData("the fault 'kill' … every=30s, at=10s, step=40", "train digits --workers 2 --chaos kill")]
    [InlineData("…rank=2: … 0 to 1…", "launch -n 2 --run-dir x --chaos kill:at=1s,rank=2 -- true")]
    [InlineData("--chaos needs --run-dir DIR… faults.jsonl…", "launch -n 2 --chaos kill:at=1s -- true")]
    [InlineData("--chaos-seed needs --chaos…", "train digits --chaos-seed 3")]
    [InlineData("'5..9' …steps=A..B…", "train digits --trace 5..9")]
    [InlineData("--trace needs --run-dir DIR…", "launch -n 2 --trace -- true")]
    [InlineData("--hang-after is 0.5: … 1 … 1000000", "train digits --hang-after 0.5")]
    [InlineData("--on-hang needs --hang-after SECONDS", "train digits --on-hang go-on")]
    [InlineData("--verify-replicas is 0: … 1", "train digits --workers 2 --verify-replicas 0")]
    [InlineData(
        "--compression is int8, … fp32 … --precision is bf16…",
        "train digits --workers 2 --compression int8 --precision bf16")]
    [InlineData("--backup-workers is 2, … 2 workers … 0 … 1", "train digits --workers 2 --backup-workers 2")]
    [InlineData(
        "--resume needs --run-dir DIR (the run to resume) or --checkpoint-dir DIR (its checkpoints)",
        "train digits --resume")]
    [InlineData("--keep-every needs --keep N, the number of latest checkpoints to keep", "train digits --keep-every 5")]
    [InlineData("--checkpoint-every is 0: … 1", "train digits --checkpoint-every 0")]
    [InlineData("unknown command or option '--workrs'…", "train --workrs 2")]
    [InlineData("--redundancy-every needs --redundancy R", "train --elastic 1:2 --redundancy-every 5")]
    [InlineData("--redundancy-every is 0: … 1", "train --workers 2 --redundancy 1 --redundancy-every 0")]
    [InlineData("--elastic is 1:2, … --strategy pipeline … 2:2 …", "train --strategy pipeline --elastic 1:2")]
    [InlineData("--redundancy is 2, … 1", "train --strategy parameter-server --redundancy 2")]
    [InlineData("--evaluate-every is 0: …", "train --evaluate-every 0")]
    [InlineData("--planned-step is 0: …", "train --planned-step 0")]
    [InlineData("… loss … 1: … 0.5", "simulate allreduce --loss 1")]
    public Task A_value_that_makes_no_sense_is_one_line_and_code_2(string message, string arguments) =>
        InProcess.RefusesAsync(message, arguments.Split(' '));
}
