using System.CommandLine;

namespace Skein.Cli.Tests;

/// <summary>No URL becomes a local folder, and no password is printed.</summary>
public sealed class UrlOptionTests
{
    private const string Url = "ftp://me:hunter2@127.0.0.1:1/x";

    [Theory]
    [InlineData("train --checkpoint-dir URL")]
    [InlineData("train --resume-from URL")]
    [InlineData("train --run-dir URL")]
    [InlineData("train --run-dir=URL --verbose")]
    [InlineData("--run-dir URL train")]
    [InlineData("train --run-dir s3:/bucket/run")]
    [InlineData("train --run-dir s3://me:hunter2@bucket/run --s3-endpoint http://127.0.0.1:1")]
    [InlineData("federated simulate --run-dir s3://bucket/run")]
    [InlineData("train --strategy local-sgd --functions http://me:hunter2@127.0.0.1:1 --storage x")]
    [InlineData("train --strategy local-sgd --functions http://127.0.0.1:1 --storage URL")]
    [InlineData("launch -n 1 --checkpoint-dir URL -- true")]
    [InlineData("dashboard URL")]
    [InlineData("train --checkpoint-dir gs://bucket/run")]
    [InlineData("train --checkpoint-dir s3:/bucket/run")]
    [InlineData("train --checkpoint-dir s3://me:hunter2@bucket/run --s3-endpoint http://127.0.0.1:1")]
    [InlineData("train --checkpoint-dir s3://bucket/run --s3-endpoint http://me:hunter2@127.0.0.1:1")]
    [InlineData("train --checkpoint-dir s3://bucket/run --s3-endpoint URL")]
    [InlineData("train --otlp http://me:hunter2@127.0.0.1:1")]
    [InlineData("train --text URL")]
    [InlineData("train URL")]
    [InlineData("train digits URL")]
    [InlineData("launch -n 1 --run-dir URL -- true")]
    [InlineData("checkpoint list URL")]
    [InlineData("checkpoint verify URL/step-00000001")]
    [InlineData("checkpoint diff . URL")]
    [InlineData("checkpoint convert . --to URL")]
    [InlineData("checkpoint convert --from URL --output x")]
    [InlineData("checkpoint reshard . --workers 2 --output URL")]
    [InlineData("federated server --updates URL")]
    [InlineData("federated server --listen 127.0.0.1:0 --state URL")]
    [InlineData("federated client --server 127.0.0.1:1 --token-file x --state URL")]
    [InlineData("federated partition --plot URL.svg")]
    [InlineData("federated audit URL")]
    [InlineData("diagnose URL")]
    [InlineData("replay URL")]
    [InlineData("report . --output URL")]
    [InlineData("plot . --output URL.svg")]
    [InlineData("plot . URL --output x.svg")]
    public async Task A_URL_that_is_not_served_is_bad_usage(string command)
    {
        (int code, string[] output, string[] errors) = await InProcess.RunAsync(command.Replace("URL", Url).Split(' '));
        Assert.True(code == ExitCodes.BadUsage, string.Join('\n', errors));
        Assert.DoesNotContain("hunter2", string.Join('\n', [.. output, .. errors]));
        Assert.Empty(Directory.GetDirectories(".", "*:"));
    }

    [Theory]
    [InlineData("SKEIN_RUN_DIR")]
    [InlineData("SKEIN_DATA_DIR")]
    [InlineData("XDG_CACHE_HOME")]
    public async Task A_URL_in_a_path_variable_is_bad_usage(string variable)
    {
        // The first run clears the variables of Skein.
        await InProcess.RunAsync("--version");
        string? before = Environment.GetEnvironmentVariable(variable);
        Environment.SetEnvironmentVariable(variable, Url);
        try
        {
            await InProcess.RefusesAsync($"{variable} …ftp://…", "train");
        }
        finally
        {
            Environment.SetEnvironmentVariable(variable, before);
        }
    }

    // The check goes by the help text, so a reworded description must not switch it on or off unnoticed.
    [Theory]
    [InlineData("train", "--checkpoint-dir", false)]
    [InlineData("checkpoint list", "DIR", false)]
    [InlineData("checkpoint reshard", "--output", false)]
    [InlineData("checkpoint convert", "--output", false)]
    [InlineData("federated server", "--updates", false)]
    [InlineData("federated server", "--state", false)]
    [InlineData("federated client", "--state", true)]
    [InlineData("federated client", "--token-file", true)]
    [InlineData("federated client", "--data", true)]
    [InlineData("dashboard", "RUN_DIR", false)]
    [InlineData("replay", "RUN_DIR", true)]
    public void Only_options_that_serve_URLs_are_exempt(string path, string name, bool isLocal)
    {
        Command command = path.Split(' ')
            .Aggregate((Command)InProcess.Root, static (parent, child) => parent.Subcommands.Single(one => one.Name == child));
        Assert.Equal(isLocal, PathOptions.TakesLocalPath(command.Children.Single(symbol => symbol.Name == name)));
    }
}
