namespace Skein.Cli.Tests;

public sealed class MetricsListenTests
{
    private const string Submit = "submit kubernetes --image skein --dry-run -n 2";
    private const string Job = "-- skein train digits --run-dir s3://runs/a --metrics-port 9400 --metrics-listen=0.0.0.0";

    [Fact]
    public async Task A_pod_declares_a_port_for_each_rank()
    {
        (int code, string[] manifest, _) = await InProcess.RunAsync($"{Submit} --env-secret metrics {Job}".Split(' '));
        Assert.Equal(0, code);
        Assert.Matches(@"(?s)Port: 9400\s+name: .?metrics-0.*Port: 9401\s+name: .?metrics-1", string.Join('\n', manifest));
    }

    [Theory]
    [InlineData($"{Submit} {Job}", "--env-secret")]
    [InlineData($"{Submit} --env SKEIN_METRICS_TOKEN=x {Job}", "manifests")]
    [InlineData("train digits --metrics-listen 0.0.0.0", "--metrics-port")]
    [InlineData("train digits --metrics-port 9400 --metrics-listen 9400", "IP address")]
    public Task A_job_that_could_not_be_scraped_safely_is_refused(string command, string words) =>
        InProcess.RefusesAsync($"…{words}…", command.Split(' '));
}
