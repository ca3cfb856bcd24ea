using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>What the documents tell to type works as written, unless it is marked as an example. Skein.Cli.Tests reads those too.</summary>
[Trait("Tries", "Published")]
[Trait("Part", "tasks")]
public sealed class DocumentedCommandTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-documented-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    /// <summary>Place and text of each block of commands, with those that continue it.</summary>
    public static TheoryData<string, string> Scripts
    {
        get
        {
            var scripts = new List<(string Place, string Script)>();
            foreach (CodeBlock block in Document.BlocksOf("sh").Where(static block => !block.IsExample))
            {
                if (block.Continues) scripts[^1] = (scripts[^1].Place, scripts[^1].Script + block.Code);
                else scripts.Add((block.Place, block.Code));
            }

            return [.. scripts];
        }
    }

    /// <summary>Place and text of each command that would train for minutes, with a step or a round in the place of all.</summary>
    public static TheoryData<string, string> LongTrainings
    {
        get
        {
            var commands = new TheoryData<string, string>();
            foreach (CodeBlock block in Document.BlocksOf("sh").Where(static block => block.IsExample))
            {
                foreach (string line in block.Code.Replace("\\\n", "", StringComparison.Ordinal).Split('\n'))
                {
                    string command = line.Split(" #")[0].Trim();
                    // The largest model takes minutes for a step and the evaluation after it.
                    if (command.Contains("gpt-small", StringComparison.Ordinal)) continue;
                    // The evaluation on the built-in text would take most of a minute.
                    command = command.Replace("train language-model ", "train language-model --text README.md ", StringComparison.Ordinal);
                    if (command.StartsWith("./skein train ", StringComparison.Ordinal)
                        || command.StartsWith("./skein launch -n 4 --emulate", StringComparison.Ordinal))
                    {
                        commands.Add(block.Place, $"{Regex.Replace(command, " --max-steps [0-9]+", "")} --max-steps 1");
                    }
                    else if (command.StartsWith("./skein federated simulate ", StringComparison.Ordinal))
                    {
                        string shorter = Regex.Replace(command, @"--rounds \d+", "--rounds 1");
                        commands.Add(block.Place, Regex.Replace(shorter, @"--fraction [\d.]+", "--fraction 0.05"));
                    }
                }
            }

            return commands;
        }
    }

    [Theory]
    [MemberData(nameof(LongTrainings))]
    public Task Trainings_that_a_document_shows_begin_and_end_well(string place, string command) => RunAsync(place, command);

    [Theory]
    [MemberData(nameof(Scripts))]
    public Task Commands_that_a_document_shows_do_their_work(string place, string script) => RunAsync(place, script);

    private async Task RunAsync(string place, string script)
    {
        // Like a checkout that is built, and like a machine with the tool; what commands write stays in here.
        string prepared =
            $"""
            cd '{directory}'
            printf '#!/bin/sh\nexec dotnet "%s" "$@"\n' '{SkeinProcess.Program}' >skein
            chmod +x skein
            ln -s '{Repository.PathOf("artifacts")}' '{Repository.PathOf("README.md")}' '{Repository.PathOf("data")}' .
            PATH=$PWD:$PATH

            """;
        await using var shell = SkeinProcess.StartProgram("sh", [("SKEIN_TIMEOUT_SECONDS", "60")], "-euc", prepared + script);
        // Real training, beside the other tests: only a hang should reach this limit.
        int code = await shell.ExitAsync(TimeSpan.FromMinutes(10));
        Assert.True(code == 0, $"{place} ended with {code}: {string.Join('\n', shell.Output.Concat(shell.Errors))}");
    }
}
