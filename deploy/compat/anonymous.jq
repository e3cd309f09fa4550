# Gives everybody the $access of `mc anonymous set` to the keys in $bucket that begin with $prefix. The input and the
# output are the bucket's policy, or null if it has none.

# The statements for a prefix have ids that begin with this text.
def id: "mc:\($prefix | @uri):";

def allow(name; actions; resource):
  { Sid: (id + name), Effect: "Allow", Principal: "*", Action: actions, Resource: "arn:aws:s3:::\(resource)" };

def download:
  allow("list"; ["s3:ListBucket"]; $bucket)
    + if $prefix == "" then {} else { Condition: { StringEquals: { "s3:prefix": $prefix } } } end,
  allow("read"; ["s3:GetObject"]; "\($bucket)/\($prefix)*");

def upload:
  allow("uploads"; ["s3:ListBucketMultipartUploads"]; $bucket),
  allow("write"; ["s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload", "s3:ListMultipartUploadParts"];
    "\($bucket)/\($prefix)*");

def location: allow("location"; ["s3:GetBucketLocation"]; $bucket);

def statements:
  if $access == "download" then [location, download]
  elif $access == "upload" then [location, upload]
  elif $access == "public" then [location, download, upload]
  else []
  end;

([.Statement // empty] | flatten) as $old
| if any($old[]; .Sid // "" | startswith("mc:") | not) then
    "mc: The policy of \($bucket) was written by another program. Change it there, or with `gossip-cdn apply`.\n"
    | halt_error(1)
  else
    ($old | map(select(.Sid | startswith(id) | not))) + statements
  end
| if . == [] then null else { Version: "2012-10-17", Statement: . } end
