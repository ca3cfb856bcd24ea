using System.Globalization;
using System.Text.Json.Nodes;
using Microsoft.CodeAnalysis;
using Microsoft.CodeAnalysis.CSharp;
using Microsoft.CodeAnalysis.CSharp.Syntax;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The programs in the documents compile, and print what their pages show.</summary>
[Trait("Part", "tasks")]
public sealed class DocumentedCodeTests : IDisposable
{
    // The guide to the README's main example. Plain CI runs its program, and only compiles those of the other pages.
    private const string MainPage = "docs/own-model/distributed-loop.md";

    // What ImplicitUsings gives a console program.
    private const string ImplicitUsings =
        """
        global using System;
        global using System.Collections.Generic;
        global using System.IO;
        global using System.Linq;
        global using System.Net.Http;
        global using System.Threading;
        global using System.Threading.Tasks;
        """;

    private static readonly CSharpParseOptions Language = new(LanguageVersion.Latest);

    private static readonly MetadataReference[] References =
    [
        .. ((string)AppContext.GetData("TRUSTED_PLATFORM_ASSEMBLIES")!).Split(Path.PathSeparator)
            .Select(static path => MetadataReference.CreateFromFile(path)),
    ];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-documented-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    /// <summary>Place and text of each program: a block, or one that goes on from another, with that one before it.</summary>
    public static TheoryData<string, string> Programs => [.. ListPrograms().Select(static program => (program.Block.Place, program.Text))];

    /// <summary>Place, text and number of ranks of each program whose page shows its output, and the lines of that output.</summary>
    public static TheoryData<string, string, int, string[]> ProgramsWithOutput =>
    [
        .. from program in ListPrograms()
           from output in program.Block.Outputs
           let shown = output.Code.Split('\n')
           let row = new TheoryDataRow<string, string, int, string[]>(output.Place, program.Text, CountRanks(output), shown)
           select output.Place.StartsWith(MainPage, StringComparison.Ordinal) ? row : row.WithTrait("Duration", "Long"),
    ];

    [Theory]
    [MemberData(nameof(Programs))]
    public void A_program_in_a_document_compiles_with_the_usings_that_it_shows(string place, string program)
    {
        CSharpCompilation compilation = Compile(place, program);
        Diagnostic[] errors = [.. compilation.GetDiagnostics().Where(static found => found.Severity == DiagnosticSeverity.Error)];
        Assert.True(errors.Length == 0, string.Join('\n', errors.AsEnumerable()));
    }

    [Theory]
    [Trait("Platform", "Linux")]
    [MemberData(nameof(ProgramsWithOutput))]
    public async Task A_program_prints_what_its_page_shows(string place, string program, int ranks, string[] shown)
    {
        string assembly = Install(Compile(place, program), Path.Combine(directory, ".bin"));
        File.CreateSymbolicLink(Path.Combine(directory, "data"), Repository.PathOf("data"));
        File.CreateSymbolicLink(Path.Combine(directory, "README.md"), Repository.PathOf("README.md"));

        await using SkeinProcess process = ranks == 1
            ? SkeinProcess.StartIn(directory, "dotnet", [], assembly)
            : SkeinProcess.StartWarmIn(directory, "launch", "-n", $"{ranks}", "--", "dotnet", assembly);
        int code = await process.ExitAsync(TimeSpan.FromMinutes(10));

        Assert.True(code == 0, $"{place} ended with {code}: {string.Join('\n', process.Errors)}");
        ShownOutput.AssertPrinted(place, shown, [.. process.Output, .. process.Errors]);
    }

    private static IEnumerable<(CodeBlock Block, string Text)> ListPrograms()
    {
        foreach (Document document in Document.All.Concat(Document.OfPackages))
        {
            string begun = "";
            foreach (CodeBlock block in document.Blocks.Where(static block => block.Language == "csharp"))
            {
                if (!block.Continues) begun = block.Code;
                yield return (block, block.Continues ? Join(begun, block.Code) : block.Code);
            }
        }
    }

    private static int CountRanks(CodeBlock output) =>
        output.Mark!.Split(' ') is ["output:", var count, "ranks"] ? int.Parse(count, CultureInfo.InvariantCulture) : 1;

    private static CSharpCompilation Compile(string place, string program)
    {
        SyntaxTree tree = CSharpSyntaxTree.ParseText(program, Language, place);
        bool runs = tree.GetCompilationUnitRoot().Members.Any(static member => member is GlobalStatementSyntax);
        var options = new CSharpCompilationOptions(
            runs ? OutputKind.ConsoleApplication : OutputKind.DynamicallyLinkedLibrary,
            nullableContextOptions: NullableContextOptions.Enable);
        SyntaxTree usings = CSharpSyntaxTree.ParseText(ImplicitUsings, Language);
        return CSharpCompilation.Create("Documented", [tree, usings], References, options);
    }

    /// <summary>Fills a folder as a build with Skein's packages would, and returns the program's assembly.</summary>
    private static string Install(CSharpCompilation program, string folder)
    {
        Directory.CreateDirectory(folder);
        foreach (string entry in Directory.GetFileSystemEntries(AppContext.BaseDirectory))
        {
            File.CreateSymbolicLink(Path.Combine(folder, Path.GetFileName(entry)), entry);
        }

        string name = Path.Combine(folder, program.AssemblyName!);
        Assert.True(program.Emit($"{name}.dll").Success);
        File.Copy(Path.Combine(folder, "Skein.Cli.deps.json"), $"{name}.deps.json");
        JsonNode configuration = JsonNode.Parse(File.ReadAllText(Path.Combine(folder, "Skein.EndToEnd.runtimeconfig.json")))!;
        // The hook finds LibTorch in the package cache.
        configuration["runtimeOptions"]!["configProperties"]!["STARTUP_HOOKS"] = "Skein.Training";
        File.WriteAllText($"{name}.runtimeconfig.json", configuration.ToJsonString());
        return $"{name}.dll";
    }

    // Usings come first in a program, and types last.
    private static string Join(params string[] blocks)
    {
        CompilationUnitSyntax[] units =
            [.. blocks.Select(static text => CSharpSyntaxTree.ParseText(text, Language).GetCompilationUnitRoot())];
        IEnumerable<SyntaxNode> usings = units.SelectMany(static unit => unit.Usings);
        IEnumerable<SyntaxNode> members = units.SelectMany(static unit => unit.Members);
        IEnumerable<SyntaxNode> ordered = usings.Concat(members.OrderBy(static member => member is not GlobalStatementSyntax));
        return string.Concat(ordered.Select(static node => node.ToFullString()));
    }
}
