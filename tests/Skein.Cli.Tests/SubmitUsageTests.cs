namespace Skein.Cli.Tests;

/// <summary>What <c>skein submit</c> prints or refuses before it contacts a cluster.</summary>
public sealed class SubmitUsageTests
{
    [Theory]
    [InlineData("the job name 'My_Job' is invalid…", "--name My_Job -- true")]
    [InlineData("--nodes is 0: …", "--nodes 0 -- true")]
    [InlineData("--elastic is 4:8, but --nodes 1 times -n 2 is 2 workers…", "-n 2 --elastic 4:8 -- true")]
    [InlineData("--time is '4h': …", "--time 4h -- true")]
    [InlineData("the value of --partition must not…", "--partition a\nb -- true")]
    [InlineData("--sbatch is 'qos': …", "--sbatch qos -- true")]
    [InlineData("--sbatch --array conflicts…", "--sbatch=--array=1-3 -- true")]
    [InlineData("SKEIN_JOB_SECRET cannot be set…", "--env SKEIN_JOB_SECRET=00 -- true")]
    [InlineData("'A;B' is not a valid name…", "--env A;B=1 -- true")]
    [InlineData("unknown option '--partiton'…", "--partiton gpu -- true")]
    [InlineData("in the job's skein command: unknown command or option '--epoch'", "-- skein train --epoch 3")]
    [InlineData("skein train has --workers 4, but --nodes 2 times -n 1 is 2 workers…", "--nodes 2 -- skein train --workers 4")]
    [InlineData("the job's --run-dir is a, but that of skein train is b…", "--run-dir a -- skein train --run-dir b")]
    [InlineData("the launchers start the parameter servers…", "-- skein train --strategy parameter-server")]
    public Task A_mistake_is_one_line_and_code_2(string message, string arguments) =>
        InProcess.RefusesAsync(message, ["submit", "slurm", "--dry-run", .. arguments.Split(' ')]);

    [Fact]
    public Task A_missing_hosts_file_is_named() =>
        InProcess.RefusesAsync("cannot read the hosts file no-such-hosts: …", "submit", "ssh", "--hosts", "no-such-hosts", "--", "true");

    [Fact]
    public async Task Only_options_become_directives_of_the_batch_script()
    {
        (int code, string[] script, _) = await InProcess.RunAsync(
            "submit", "slurm", "--name", "a", "--nodes", "4", "-n", "2", "--elastic", "3:8", "--partition", "p", "--time", "1-00:00:00",
            "--account", "my lab", "--gpus", "a100:2", "--memory", "8G", "--sbatch=--qos=high", "--grace", "90", "--dry-run", "--",
            "echo", "x\n#SBATCH --exclusive");
        Assert.Equal(0, code);
        Assert.Equal(
            [
                "--job-name=a", "--comment=skein", "--nodes=2-4", "--output=a-%j.log", "--open-mode=append", "--requeue",
                "--signal=B:USR1@90", "--no-kill", "--partition=p", "--time=1-00:00:00", "--account=\"my lab\"", "--cpus-per-task=2",
                "--gpus-per-node=a100:2", "--mem=8G", "--qos=high",
            ],
            script.Where(static line => line.StartsWith("#SBATCH ", StringComparison.Ordinal)).Select(static line => line[8..]));
    }
}
