using System.Text.RegularExpressions;

namespace Skein.Core.Notices;

/// <summary>
/// Rewrites the flags in a message as properties, so <c>pass --task forecast</c> becomes <c>set Task = "forecast"</c>. Quoted text, paths,
/// shell commands and unknown flags stay as they are. Thread-safe.
/// </summary>
/// <param name="properties">Of several with the same flag, the first applies.</param>
internal sealed partial class FlagRewriter(IEnumerable<OptionProperty> properties)
{
    private const string Quoted = """(?<!\w)(?:'(?:'\\''|\w'\w|[^'])*'|"[^"]*"|`[^`]*`)""";

    // A command reaches to the end of its clause.
    private const string Command =
        $@"(?<![^\s(])(?:skein|dotnet|docker|srun|sbatch|mpirun|kubectl) (?=[a-z-])(?:{Quoted}|, with |(?![,;:.] )[^)\n])*";

    // A message may pass two boundaries, so a flag that already follows its property stays.
    private const string Flag =
        @"(?<![^\s(])(?<!the property [\w.]+ or )(?<verb>(?:[Pp]ass|[Uu]se|as in|with the option) )?"
        + @"(?<flag>--[a-z][a-z0-9-]*)(?![\w/\\=-]|\.\w| to skein )";

    private const string Value = $@"(?<value>{Quoted}|[.,](?=[,;) ]|$)|(?!--|\(|pass |use |skein )[^\s;)]*[^\s;),.:])";

    // The words that follow flags in messages without being their values, except verbs that end in s or ed.
    private static readonly HashSet<string> Prose =
    [
        .. """
        a about above after again alone already also an and apply are at because before below both but by can cannot column contradict could
        did do drew either exclude first for from have here if in instead into it later may must need never nor not now of on only or
        lie require set should so take than that the then to together too until value when where which while will with without would
        """.Split((char[])[' ', '\r', '\n'], StringSplitOptions.RemoveEmptyEntries),
    ];

    private static readonly HashSet<string> ValuesLikeVerbs =
        ["trees", "spikes", "gaussians", "als", "samples", "clients", "sharded", "federated"];

    private readonly Dictionary<string, OptionProperty> byFlag =
        properties.DistinctBy(static property => property.Flag).ToDictionary(static property => property.Flag);

    public string Rewrite(string message) => Parts().Replace(message, Rewrite);

    private string Rewrite(Match part)
    {
        Group flag = part.Groups["flag"];
        if (!byFlag.TryGetValue(flag.Value, out OptionProperty? property)) return part.Value;
        // The same file is often read by a program and by the command, so this advice names both.
        if (part.Groups["verb"].Value == "with the option ")
        {
            return $"with the property {property.Name} or {part.Value[(flag.Index - part.Index)..]}";
        }

        string verb = part.Groups["verb"].Value switch
        {
            "pass " => "set ",
            "Pass " => "Set ",
            var other => other,
        };
        string?[] literals =
        [
            .. from word in part.Groups["value"].Captures
               select IsProse(word.Value, isAdvice: verb.Length > 0) ? null : property.FormatLiteral(Unquote(word.Value)),
        ];
        if (literals.Length == 0 || Array.IndexOf(literals, null) >= 0)
        {
            string rest = part.Value[(flag.Index + flag.Length - part.Index)..];
            return verb + property.Name + Rewrite(rest);
        }

        string values = string.Join(", ", literals);
        string comma = part.Groups["next"].Success ? "," : "";
        return $"{verb}{property.Name} = {(property.IsList ? $"[{values}]" : values)}{comma}";
    }

    // A value that is mistaken for a verb only lacks its equals sign.
    private static bool IsProse(string word, bool isAdvice) =>
        Prose.Contains(word) || word is "as" or "unless" || (!isAdvice && Verb().IsMatch(word) && !ValuesLikeVerbs.Contains(word));

    private static string Unquote(string word) =>
        word is ['\'', .., '\''] or ['"', .., '"'] ? word[1..^1].Replace(@"'\''", "'", StringComparison.Ordinal) : word;

    [GeneratedRegex($@"{Quoted}|{Command}|{Flag}(?: {Value}(?: \k<flag> {Value})*)?(?=(?<next> --)?)")]
    private static partial Regex Parts();

    [GeneratedRegex("^[a-z-]+(?:s|ed|n't)$")]
    private static partial Regex Verb();
}
