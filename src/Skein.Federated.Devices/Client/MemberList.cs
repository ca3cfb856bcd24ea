using System.Text.RegularExpressions;

namespace Skein.Federated.Devices.Client;

/// <summary>A file of <see cref="DeviceState.DescribeMember"/> lines, which people join, mail and edit.</summary>
/// <remarks>
/// In the file, <c>#</c> starts a comment.
/// </remarks>
internal sealed partial class MemberList
{
    private readonly HashSet<string> members = [];

    private MemberList()
    {
    }

    /// <summary>The members, each as <see cref="DeviceState.DescribeMember"/> spells it.</summary>
    public IReadOnlySet<string> Members => members;

    /// <summary>The end of a refusal, which names the first line that is neither a member nor a comment; empty without one.</summary>
    public string Hint { get; private set; } = "";

    /// <param name="path">The file.</param>
    /// <param name="what">Its name in an error message.</param>
    /// <exception cref="FederatedException">The file cannot be read.</exception>
    public static MemberList Read(string path, string what)
    {
        // Joined files have a byte order mark in the middle.
        string text = CoordinatorChannel.ReadFile(path, what).Replace("\uFEFF", "", StringComparison.Ordinal);
        string[] lines = text.ReplaceLineEndings("\n").Split('\n');
        var list = new MemberList();
        for (int index = 0; index < lines.Length; index++)
        {
            string line = lines[index].Split('#')[0].Trim();
            Match member = MemberLine().Match(line);
            if (member.Success)
            {
                list.members.Add($"{member.Groups["client"].Value} {member.Groups["key"].Value.ToLowerInvariant()}");
            }
            else if (line.Length > 0 && list.Hint.Length == 0)
            {
                list.Hint = $". Line {index + 1} of {path} was skipped, because it is not a client's number and key";
            }
        }

        return list;
    }

    [GeneratedRegex("""^"?(?<client>[0-9]+)[\s,;"]+(?<key>[0-9a-fA-F]+)[\s,;"]*$""")]
    private static partial Regex MemberLine();
}
